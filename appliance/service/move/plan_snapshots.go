package move

import (
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
	"lunar/appliance/service/schedule"
	"lunar/datapath/protocol"
)

// maxNamed bounds the names in a note's text.
const maxNamed = 3

// someOf returns the first names, and counts the rest.
func someOf(names []string) string {
	if len(names) <= maxNamed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
}

// goesAlong reports whether a snapshot follows the image at its path.
func goesAlong(s *protocol.Snapshot) bool { return !protocol.OwnerOf(s.Name).Base }

func (p *imagePlan) planSnapshots() {
	var conflicts, split, stay, unmeasured []string
	for _, s := range p.source.snapshots[p.image.Path] {
		if !goesAlong(&s) || s.Unverified { // a copy of an unverified snapshot would pass for good
			if !protocol.OwnerOf(s.Name).Hidden {
				stay = append(stay, s.Name)
			}
			continue
		}
		p.Snapshots = append(p.Snapshots, s.Name)
		switch {
		case !s.Unmeasured:
			p.Bytes += s.Exclusive
		case s.LastMeasured != 0:
			p.Bytes += s.LastExclusive
		default:
			unmeasured = append(unmeasured, s.Name)
		}
		p.checkSnapshotNotMapped(s.Name)
		if s.Damaged != "" {
			p.obstacle(api.NoteSnapshotDamaged, s.Name, "its snapshot %s is damaged: %s", s.Name, s.Damaged).
				hint("lunarctl snapshot delete %s --force", terminal.ShellWord(p.From+"@"+s.Name))
		}
		inTheWay := func(o protocol.Snapshot) bool { return o.Taken != s.Taken || o.Path == p.toPath }
		if slices.ContainsFunc(p.destination.sets[s.Name], inTheWay) {
			conflicts = append(conflicts, s.Name)
		}
		if slices.ContainsFunc(p.source.sets[s.Name], func(o protocol.Snapshot) bool { return p.source.stay[o.Path] }) {
			split = append(split, s.Name)
		}
	}
	from, to := p.source.record.Name, p.destination.record.Name
	if len(p.Snapshots) > 0 && !p.destination.record.Abilities().Snapshots {
		p.obstacle(api.NoteNoSnapshots, "", "it has %s, but %s uses %s, which does not support snapshots",
			words.Count(len(p.Snapshots), "snapshot"), to, p.destination.record.FileSystem).
			hint("choose a volume with XFS, or delete %s", someOf(p.Snapshots))
	}
	if len(unmeasured) > 0 {
		p.note(api.MoveRemark, api.NoteSnapshotSpace, unmeasured[0],
			"the estimate excludes snapshots that are not measured: %s", someOf(unmeasured)).
			hint("to include them: lunarctl snapshot measure %s", from)
	}
	if len(conflicts) > 0 {
		p.obstacle(api.NoteSnapshotConflict, conflicts[0],
			"%s has other snapshots with the same names as the image's snapshots: %s", to,
			someOf(conflicts)).hint("delete one of each pair, such as: lunarctl snapshot delete %s",
			terminal.ShellWord(p.From+"@"+conflicts[0]))
	}
	if len(split) > 0 {
		p.remark(api.NoteSnapshotSplit, split[0], "snapshots that include images remaining on %s are split: %s",
			from,
			someOf(split)).hint("the snapshots are complete again once those images also move to %s", to)
	}
	if len(stay) > 0 {
		p.remark(api.NoteSnapshotStays, stay[0], "snapshots that remain on %s and use space there: %s", from,
			someOf(stay))
	}
	p.planExpiry()
}

func (p *imagePlan) checkSnapshotNotMapped(name string) {
	place := records.ImagePlace{VolumeID: p.source.record.ID, Path: protocol.SnapshotPath(name, p.image.Path)}
	if luns := p.cluster.luns[place]; len(luns) > 0 {
		l := luns[0]
		p.obstacle(api.NoteSnapshotMapped, name, "its snapshot %s is LUN %d of %s", name, l.number, l.target.Name).
			hint("lunarctl target unmap %s %d", l.target.Name, l.number)
	}
}

// planExpiry tells of the snapshots that leave the volume on which their schedule looks for them.
func (p *imagePlan) planExpiry() {
	for i := range p.cluster.schedules {
		s := &p.cluster.schedules[i]
		if s.Task != api.TaskSnapshot || s.VolumeID != p.source.record.ID {
			continue
		}
		foreign := func(name string) bool { return !schedule.OwnsSnapshot(s, name) }
		own := slices.DeleteFunc(slices.Clone(p.Snapshots), foreign)
		if len(own) > 0 {
			p.remark(api.NoteSnapshotExpiry, s.Name, "%s of schedule %s will no longer expire",
				words.Count(len(own), "snapshot"), s.Name).
				hint("this applies until the schedule's sources are on %s; `lunarctl snapshot delete` removes the "+
					"snapshots",
					p.destination.record.Name)
		}
	}
}
