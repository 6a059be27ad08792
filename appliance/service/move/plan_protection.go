package move

import (
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica"
	"lunar/appliance/service/replica/points"
	"lunar/datapath/protocol"
)

// covering returns the schedules of a task that include the image at a place.
func (s *clusterSurvey) covering(task string, place records.ImagePlace) (found []*records.Schedule) {
	for i := range s.schedules {
		one := &s.schedules[i]
		if one.Task == task && one.VolumeID == place.VolumeID && one.Covers(place.Path) {
			found = append(found, one)
		}
	}
	return found
}

func (p *imagePlan) planSchedules() {
	for _, task := range []string{api.TaskSnapshot, api.TaskBackup} {
		before, after := p.cluster.covering(task, p.fromPlace()), p.cluster.covering(task, p.toPlace())
		var successor *records.Schedule
		if i := slices.IndexFunc(after, func(s *records.Schedule) bool { return !s.Paused }); i >= 0 {
			successor = after[i]
		}
		for _, s := range before {
			p.leaveSchedule(s, successor)
		}
		for _, s := range after {
			switch {
			case s.Paused:
				p.remark(api.NoteEntersSchedule, s.Name, "it joins %s schedule %s, which is paused", task, s.Name)
			case task == api.TaskBackup:
				p.remark(api.NoteEntersSchedule, s.Name, "it joins backup schedule %s, starting with a full backup",
					s.Name)
			default:
				p.remark(api.NoteEntersSchedule, s.Name, "it joins snapshot schedule %s", s.Name)
			}
		}
	}
	if len(p.cluster.covering(api.TaskBackup, p.fromPlace())) > 0 || p.hasBackupSnapshot() {
		p.remark(api.NoteBackupsStay, "", "its restore points keep the name %s, and its next backup is a full one",
			p.From)
	}
}

// leaveSchedule tells what s loses, and what the image does. Without a successor that is a loss also if s is paused,
// since it may be resumed, and if the image is exempt from backups, since s copies it all the same.
func (p *imagePlan) leaveSchedule(s, successor *records.Schedule) {
	emptied := func(at string) bool { return images.IsWithin(p.image.Path, at) && !p.source.keepsImageIn(at) }
	at, to := slices.IndexFunc(s.Paths, emptied), p.destination.record.Name
	switch {
	case len(s.Paths) == 1 && at == 0 && successor == nil:
		source := p.To
		if s.Paths[0] != p.image.Path && images.IsWithin(p.toPath, s.Paths[0]) {
			source = to + "/" + s.Paths[0]
		}
		p.note(api.MoveLoss, api.NoteScheduleSource, s.Name,
			"%s schedule %s has no other image, and will fail after the move",
			s.Task, s.Name).hint("update the schedule after the move: lunarctl schedule set %s --source %s", s.Name,
			terminal.ShellWord(source))
		return
	case at >= 0:
		p.note(api.MoveLoss, api.NoteScheduleSource, s.Name, "%s schedule %s will no longer find its source %s/%s",
			s.Task,
			s.Name, p.source.record.Name, s.Paths[at]).
			hint("change the schedule's sources with `lunarctl schedule set %s --source VOLUME/PATH`, or delete "+
				"the schedule", s.Name)
	}
	if successor != nil {
		p.remark(api.NoteLeavesSchedule, s.Name, "it leaves %s schedule %s for %s", s.Task, describeSchedule(s),
			describeSchedule(successor))
		return
	}
	p.note(api.MoveLoss, api.NoteLeavesSchedule, s.Name,
		"it leaves %s schedule %s, and no equivalent schedule covers it on %s",
		s.Task,
		s.Name, to).hint("first create a schedule: lunarctl schedule create NAME %s %s --when TIMES", s.Task, to)
}

// describeSchedule returns a schedule's name, with when it runs and where it copies to.
func describeSchedule(s *records.Schedule) string {
	if s.To == "" {
		return fmt.Sprintf("%s (%s)", s.Name, s.When)
	}
	return fmt.Sprintf("%s (%s, to %s)", s.Name, s.When, s.To)
}

// namelessTexts has a text for each kind of note that names a schedule, a replica or a site.
var namelessTexts = map[api.MoveNoteKind]string{
	api.NoteLeavesSchedule: "it leaves a snapshot or backup schedule",
	api.NoteScheduleSource: "a schedule loses a source",
	api.NoteEntersSchedule: "it joins a snapshot or backup schedule",
	api.NoteSnapshotExpiry: "the snapshots of a schedule will no longer expire",
	api.NoteLeavesReplica:  "it belongs to a replica",
	api.NoteEntersReplica:  "its new location belongs to a replica",
}

// shownTo returns the plan as a caller may see it. A token for some volumes may list neither schedules nor replicas.
func (p *imagePlan) shownTo(token *api.AccessToken) api.MovePlan {
	shown := p.MovePlan
	shown.Notes = slices.Clone(p.Notes)
	for i, n := range shown.Notes {
		if text, ok := namelessTexts[n.Kind]; ok && token.Limited() {
			shown.Notes[i] = api.MoveNote{Kind: n.Kind, Effect: n.Effect, Text: text,
				Hint: "an administrator can see the details with --dry-run"}
		}
	}
	return shown
}

// keepsImageIn reports whether an image stays at or below a path.
func (s *sourceSurvey) keepsImageIn(at string) bool {
	for path := range s.stay {
		if images.IsWithin(path, at) {
			return true
		}
	}
	return false
}

func (p *imagePlan) hasBackupSnapshot() bool {
	for _, s := range p.source.snapshots[p.image.Path] {
		if protocol.BackupSnapshots.Owns(s.Name) {
			return true
		}
	}
	return false
}

func (p *imagePlan) planReplicas() {
	for i := range p.cluster.replicas {
		switch r := &p.cluster.replicas[i]; {
		case r.Deleting:
		case r.VolumeID == p.source.record.ID:
			p.leaveReplica(r)
		case r.VolumeID == p.destination.record.ID && replica.Covers(r, p.toPath):
			p.enterReplica(r)
		}
	}
}

func (p *imagePlan) leaveReplica(r *records.Replica) {
	switch role := api.ReplicaRole(r.Role); {
	case slices.Contains(r.Test.Paths, p.image.Path), // a long list is truncated
		r.Test.Point != "" && strings.HasPrefix(p.image.Path, points.TestFolder+"/"+r.Name+"/"):
		p.obstacle(api.NoteLeavesReplica, r.Name, "it belongs to a test of replica %s", r.Name).
			hint("`lunarctl image clone` creates a clone that can be moved")
	case !replica.Covers(r, p.image.Path) || role == api.ReplicaStandby:
	case role == api.ReplicaPrimary:
		p.note(api.MoveLoss, api.NoteLeavesReplica, r.Name,
			"it leaves replica %s: site %s treats it as deleted, and loses it as the points expire", r.Name, r.Site).
			hint("once all its images have moved: lunarctl replica set %s --source %s/PATH", r.Name,
				p.destination.record.Name)
	default:
		p.obstacle(api.NoteLeavesReplica, r.Name, "it belongs to replica %s, which is %s", r.Name, r.Role).
			hint("see: lunarctl replica show %s", r.Name)
	}
}

func (p *imagePlan) enterReplica(r *records.Replica) {
	if api.ReplicaRole(r.Role) == api.ReplicaPrimary {
		p.remark(api.NoteEntersReplica, r.Name, "it joins replica %s, which sends a full copy to site %s", r.Name,
			r.Site)
		return
	}
	p.obstacle(api.NoteEntersReplica, r.Name, "replica %s reserves that location for the images of site %s",
		r.Name, r.Site).
		hint("choose another folder")
}

// planFolderLimit tells if the folders' limits differ for an image that has none of its own.
func (p *imagePlan) planFolderLimit() {
	from, to := &p.source.record, &p.destination.record
	before, folder, _ := from.FindIOLimit(p.image.Path)
	after, newFolder, _ := to.FindIOLimit(p.toPath)
	switch _, own := from.OwnIOLimit(p.image.Path); {
	case own || before == after:
	case before == records.IOLimit{}:
		name := to.Name + "/" + newFolder
		p.remark(api.NoteFolderLimit, name, "it has no QoS limit, and inherits the limit of %s", name).
			hint("to prevent that: lunarctl image limit %s --exempt", terminal.ShellWord(p.From))
	default:
		name := from.Name + "/" + folder
		p.remark(api.NoteFolderLimit, name, "the QoS limit that it inherits from %s is set on the image itself", name)
	}
}
