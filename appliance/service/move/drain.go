package move

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/protocol"
)

// maxSpecialFiles bounds the symbolic links, pipes and sockets that a drain names.
const maxSpecialFiles = 100

// DrainVolume serves POST /v1/volumes/{volume}/drain.
func (svc *Service) DrainVolume(ctx context.Context, volume string, r api.DrainVolume) (api.DrainPlan, error) {
	survey, end, err := svc.begin(ctx, r.MoveOptions)
	if err != nil {
		return api.DrainPlan{}, err
	}
	defer end()
	source, err := svc.surveySource(ctx, survey, volume, "")
	if err != nil {
		return api.DrainPlan{}, err
	}
	destinations, err := svc.surveyDestinations(ctx, survey, volume, r.To)
	if err != nil {
		return api.DrainPlan{}, err
	}
	special, err := svc.specialFiles(ctx, volume)
	if err != nil {
		return api.DrainPlan{}, err
	}
	out := api.DrainPlan{Volume: volume, Images: []api.MovePlan{}, Moving: []api.ImageMove{}}
	out.Leftovers = append(survey.leftovers(source), special...)
	for i := range survey.moves {
		if m := &survey.moves[i]; m.From.VolumeID == source.record.ID {
			out.Moving = append(out.Moving, svc.describe(m))
		}
	}
	plans, err := survey.planDrain(source, destinations, r.Force)
	if err == nil && !r.DryRun {
		err = svc.queueAll(ctx, volume, plans, r.MoveOptions)
	}
	for _, p := range plans {
		out.Images = append(out.Images, p.MovePlan)
	}
	out.Empty = len(out.Images)+len(out.Moving)+len(out.Leftovers) == 0
	return out, err
}

// surveyDestinations reads the named volumes, or without names all but the source.
func (svc *Service) surveyDestinations(
	ctx context.Context, survey *clusterSurvey, source string, names []string,
) (all []*destinationSurvey, _ error) {
	if slices.Contains(names, source) {
		return nil, api.Errorf(api.Invalid, "volume %s cannot be drained to itself", source)
	}
	if len(names) == 0 {
		for _, v := range svc.deps.Volumes.All() {
			if r := v.Record(); r.Name != source && !r.Ejecting {
				names = append(names, r.Name)
			}
		}
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		d, err := svc.surveyDestination(ctx, survey, name)
		if err != nil {
			return nil, err
		}
		all = append(all, d)
	}
	return all, nil
}

// planDrain plans a move for each image that has none. The largest choose first.
func (s *clusterSurvey) planDrain(
	source *sourceSurvey, destinations []*destinationSurvey, force bool,
) (plans []*imagePlan, _ error) {
	largestFirst := func(a, b protocol.Stat) int { return cmp.Compare(b.Used, a.Used) }
	for _, image := range slices.SortedStableFunc(slices.Values(source.images), largestFirst) {
		place := records.ImagePlace{VolumeID: source.record.ID, Path: image.Path}
		if m := s.busy[place]; images.IsReserved(image.Path) || m != nil && (m.From == place || !m.Swapped()) {
			continue
		}
		p, err := s.bestPlan(source, image, destinations)
		if err != nil {
			return nil, err
		}
		if plans = append(plans, p); !p.Blocked(force) {
			s.admit(p)
		}
	}
	s.noteSplitSnapshots(source, plans, force)
	return plans, nil
}

// noteSplitSnapshots tells of the snapshots whose images end up on several volumes. The plans have been admitted.
func (s *clusterSurvey) noteSplitSnapshots(source *sourceSurvey, plans []*imagePlan, force bool) {
	endsOn := map[string]string{} // a volume's ID by the image's path
	for _, image := range source.images {
		endsOn[image.Path] = source.record.ID
	}
	for i := range s.moves {
		if m := &s.moves[i]; m.From.VolumeID == source.record.ID && !m.Cancel {
			endsOn[m.From.Path] = m.To.VolumeID
		}
	}
	isSplit := map[string]bool{}
	for name, set := range source.sets {
		ends := map[string]bool{}
		for _, one := range set {
			if id, ok := endsOn[one.Path]; ok {
				ends[id] = true
			}
		}
		isSplit[name] = len(ends) > 1
	}
	for _, p := range plans {
		split := slices.DeleteFunc(slices.Clone(p.Snapshots), func(name string) bool { return !isSplit[name] })
		if len(split) > 0 && !p.Blocked(force) {
			p.remark(api.NoteSnapshotSplit, split[0], "snapshots that include images not moving to %s are split: %s",
				p.destination.record.Name, someOf(split)).hint(
				"the snapshots are complete again once all their images are on one volume")
		}
	}
}

// bestPlan chooses the destination with the mildest notes, and among those the one with the most room.
func (s *clusterSurvey) bestPlan(
	source *sourceSurvey, image protocol.Stat, destinations []*destinationSurvey,
) (*imagePlan, error) {
	if len(destinations) == 0 {
		p := &imagePlan{MovePlan: api.MovePlan{
			From: source.record.Name + "/" + image.Path, Size: image.Size, Bytes: image.Used, Snapshots: []string{},
		}}
		p.obstacle(api.NoteNoSpace, "", "there is no other volume").hint("add one with `lunarctl volume add`")
		return p, nil
	}
	plans := make([]*imagePlan, len(destinations))
	for i, d := range destinations {
		var err error
		if plans[i], err = s.plan(source, image, d, image.Path); err != nil {
			return nil, err
		}
	}
	return slices.MinFunc(plans, func(a, b *imagePlan) int {
		return cmp.Or(cmp.Compare(a.worstEffect(), b.worstEffect()), cmp.Compare(b.Room, a.Room))
	}), nil
}

func (p *imagePlan) worstEffect() int {
	if len(p.Notes) == 0 {
		return 0
	}
	return gravity[p.Notes[0].Effect]
}

// queueAll stores the moves that nothing blocks. After a failure the earlier ones go on.
func (svc *Service) queueAll(ctx context.Context, volume string, plans []*imagePlan, o api.MoveOptions) (err error) {
	count, bytes, losses := 0, int64(0), 0
	for _, p := range plans {
		if p.Blocked(o.Force) {
			continue
		}
		if err = svc.queue(ctx, p, o.Bandwidth); err != nil {
			break
		}
		if count, bytes = count+1, bytes+p.Bytes; p.Blocked(false) {
			losses++
		}
	}
	if count == 0 {
		return err
	}
	text := fmt.Sprintf("volume %s is being drained: %s, %s", volume, words.Count(count, "image"), api.RoundSize(bytes))
	if losses > 0 {
		text += fmt.Sprintf("; losses were accepted for %d", losses)
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.drain", Volume: volume, Text: text})
	if err != nil {
		return api.Errorf(api.CodeOf(err), "only %s could be queued: %v", words.Count(count, "move"), err).
			WithHint("repeat the command, or: lunarctl volume drain %s --cancel", volume)
	}
	return nil
}

func leftover(kind api.MoveNoteKind, subject, text, hint string) api.MoveNote {
	return api.MoveNote{Kind: kind, Effect: api.MoveObstacle, Subject: subject, Text: text, Hint: hint}
}

func isAboutReplica(n api.MoveNote) bool { return n.Kind == api.NoteReplicaPoints }

// leftovers returns what a volume has beside images, their own snapshots and special files.
func (s *clusterSurvey) leftovers(source *sourceSurvey) []api.MoveNote {
	notes, volume := append([]api.MoveNote{}, source.leftoverSnapshots(s.busy)...), source.record.Name
	explained := false // files in reserved folders
	for i := range s.replicas {
		if r := &s.replicas[i]; r.VolumeID == source.record.ID {
			explained = true
			notes = append(notes, leftover(api.NoteReplicaPoints, r.Name, "replica "+r.Name+
				" stores its points on this volume",
				"create a replica on another volume, then: lunarctl replica delete "+r.Name))
		}
	}
	for i := range s.moves {
		m := &s.moves[i]
		if explained = explained || m.Involves(source.record.ID); m.To.VolumeID == source.record.ID {
			name := volume + "/" + m.To.Path
			notes = append(notes, leftover(api.NoteUnfinishedFiles, name, "image "+name+
				" is being moved to this volume",
				"lunarctl image move "+terminal.ShellWord(name)+" --cancel"))
		}
	}
	for name := range source.sets {
		if protocol.ReplicaSnapshots.Owns(name) && !slices.ContainsFunc(notes, isAboutReplica) {
			notes = append(notes, leftover(api.NoteReplicaPoints, "",
				"a replica that no longer exists has left points on this volume",
				"`lunarctl status` shows how to free their space"))
		}
	}
	for _, f := range source.images {
		if images.IsTransfer(f.Path) || images.IsReserved(f.Path) && !explained {
			return append(notes, leftover(api.NoteUnfinishedFiles, volume+"/"+f.Path,
				"an import, export, move or replica has files here, such as "+f.Path,
				"see `lunarctl job list` and `lunarctl status`, and try again later"))
		}
	}
	return notes
}

// leftoverSnapshots returns a note for each snapshot with an image that no move takes along.
func (s *sourceSurvey) leftoverSnapshots(busy map[records.ImagePlace]*records.Move) (notes []api.MoveNote) {
	exists, volume := map[string]bool{}, s.record.Name
	for _, image := range s.images {
		exists[image.Path] = true
	}
	for _, name := range slices.Sorted(maps.Keys(s.sets)) {
		stays := slices.DeleteFunc(slices.Clone(s.sets[name]), func(one protocol.Snapshot) bool {
			place := records.ImagePlace{VolumeID: s.record.ID, Path: one.Path}
			return goesAlong(&one) && (exists[one.Path] || busy[place] != nil)
		})
		full, why := volume+"@"+name, "belongs to a deleted image"
		switch {
		case len(stays) == 0 || protocol.OwnerOf(name).Hidden:
			continue
		case protocol.BackupSnapshots.Owns(name):
			why = "is a backup's"
		case len(stays) < len(s.sets[name]) || len(stays) == 1:
			full = volume + "/" + stays[0].Path + "@" + name
		}
		notes = append(notes, leftover(api.NoteSnapshotStays, full, "snapshot "+full+" "+why,
			"lunarctl snapshot delete "+terminal.ShellWord(full)+" --force"))
	}
	return notes
}

// specialFiles returns a note for each entry of a volume that is neither an image nor a folder.
func (svc *Service) specialFiles(ctx context.Context, volume string) (notes []api.MoveNote, _ error) {
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		for folders := []string{""}; len(folders) > 0 && len(notes) < maxSpecialFiles; folders = folders[1:] {
			entries, err := att.IO.Folder(ctx, folders[0])
			if err != nil && api.CodeOf(operation.APIError(err)) != api.NotFound {
				return err
			}
			for _, f := range entries {
				name := volume + "/" + f.Path
				switch kind := f.Mode & unix.S_IFMT; {
				case kind == unix.S_IFREG || images.IsReserved(f.Path):
				case kind == unix.S_IFDIR:
					folders = append(folders, f.Path)
				default:
					notes = append(notes,
						leftover(api.NoteSpecialFile, name, name+" is a symbolic link, pipe or socket",
							"move or delete it in /ClusterStorage"))
				}
			}
		}
		return nil
	})
	return notes[:min(len(notes), maxSpecialFiles)], err
}
