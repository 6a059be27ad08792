package move

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// clusterSurvey is what the database says at the start of a command, and the moves that it has planned since.
type clusterSurvey struct {
	volumes   map[string]records.Volume // by ID
	schedules []records.Schedule
	replicas  []records.Replica
	tokens    []records.AccessToken
	owners    map[string]records.TargetOwner // by target
	luns      map[records.ImagePlace][]mappedLUN

	moves []records.Move                       // that have not ended
	busy  map[records.ImagePlace]*records.Move // both ends of each of those

	forwards     map[string][]records.Forward // by path
	forwardCount int                          // with those that moves will add

	namesTokens bool // the caller may list tokens
	anyHandle   bool // and says that Kubernetes may know an image whatever its name
}

// mappedLUN is a LUN in its target.
type mappedLUN struct {
	target *records.Target
	number uint16
}

// volumeSurvey is what a volume holds at the start of a command.
type volumeSurvey struct {
	record    records.Volume
	nodes     []api.VolumeNode
	snapshots map[string][]protocol.Snapshot // by the image's path, the oldest first
	sets      map[string][]protocol.Snapshot // by name

	largeBlocks bool // its LUNs report physical blocks of 4096 bytes, not 512
	recordBytes int  // caches storedSize; 0: unknown
}

// storedSize returns the bytes of the volume's record. It is cached, since a drain plans thousands of moves.
func (v *volumeSurvey) storedSize() int {
	if v.recordBytes == 0 {
		v.recordBytes = v.record.StoredSize()
	}
	return v.recordBytes
}

// sourceSurvey is a volume that images leave.
type sourceSurvey struct {
	volumeSurvey
	images []protocol.Stat // all its files, also those in reserved folders
	stay   map[string]bool // the paths of those that no move takes away
}

// destinationSurvey is a volume that images go to. Its record has the settings of those that are on their way.
type destinationSurvey struct {
	volumeSurvey
	offline    string // why this node cannot use it; then the fields below are unset
	room       int64  // free bytes beside the reserve and the moves that are on their way; may be negative
	sectorSize int64
	// fileAt returns nil if there is none.
	fileAt func(path string) (*protocol.File, error)
}

func (svc *Service) surveyCluster(ctx context.Context) (*clusterSurvey, error) {
	db := svc.deps.Catalog
	s := &clusterSurvey{volumes: map[string]records.Volume{}}
	_, s.namesTokens = operation.OwnerOf(ctx)
	moves, err := svc.store.List(ctx)
	if err != nil {
		return nil, err
	}
	all, volumesErr := db.Volumes(ctx)
	targets, targetsErr := db.Targets(ctx)
	var failures [4]error
	s.schedules, failures[0] = db.ScheduleStore().List(ctx)
	s.replicas, failures[1] = db.ReplicaStore().List(ctx)
	s.tokens, failures[2] = db.TokenStore().All(ctx)
	s.owners, failures[3] = db.TokenStore().TargetOwners(ctx)
	forwards, forwardsErr := db.MoveStore().Forwards(ctx, "")
	s.setForwards(forwards)
	for _, v := range all {
		s.volumes[v.ID] = v
	}
	s.index(targets, moves)
	return s, cmp.Or(volumesErr, targetsErr, forwardsErr, cmp.Or(failures[:]...))
}

func (s *clusterSurvey) setForwards(all []records.Forward) {
	s.forwards, s.forwardCount = map[string][]records.Forward{}, len(all)
	for _, f := range all {
		s.forwards[f.Path] = append(s.forwards[f.Path], f)
	}
}

func (s *clusterSurvey) index(targets []records.Target, moves []records.Move) {
	s.luns, s.busy = map[records.ImagePlace][]mappedLUN{}, map[records.ImagePlace]*records.Move{}
	for i := range targets {
		for _, l := range targets[i].LUNs {
			s.luns[l.Place()] = append(s.luns[l.Place()], mappedLUN{&targets[i], l.Number})
		}
	}
	for _, m := range moves {
		if !m.State.Ended() {
			s.addMove(m)
		}
	}
}

func (s *clusterSurvey) addMove(m records.Move) {
	s.moves, s.busy[m.From], s.busy[m.To] = append(s.moves, m), &m, &m
	if m.Forward && !m.Swapped() {
		s.forwardCount++
	}
}

func (s *clusterSurvey) expectAll(d *destinationSurvey) {
	for i := range s.moves {
		if m := &s.moves[i]; m.To.VolumeID == d.record.ID && !m.Cancel {
			s.expect(d, m)
		}
	}
}

// expect counts a move against its destination. One whose settings have no room fails by itself.
func (s *clusterSurvey) expect(d *destinationSurvey, m *records.Move) {
	d.room -= max(0, m.Total-m.Done)
	if m.Swapped() {
		return
	}
	if carried, err := withSettings(s.volumes[m.From.VolumeID], m.From.Path, d.record, m.To.Path); err == nil {
		if len(carried.Images) != len(d.record.Images) {
			d.recordBytes = 0
		}
		d.record = carried
	}
}

// withSettings returns the record that the destination would have after a swap.
func withSettings(from records.Volume, fromPath string, to records.Volume, toPath string) (records.Volume, error) {
	from.Images, to.Images = maps.Clone(from.Images), maps.Clone(to.Images)
	err := records.CarryImageSettings(&from, fromPath, &to, toPath)
	return to, err
}

func (v *volumeSurvey) setSnapshots(all []protocol.Snapshot) {
	slices.SortStableFunc(all, func(a, b protocol.Snapshot) int { return cmp.Compare(a.Taken, b.Taken) })
	v.snapshots, v.sets = map[string][]protocol.Snapshot{}, map[string][]protocol.Snapshot{}
	for _, s := range all {
		v.snapshots[s.Path], v.sets[s.Name] = append(v.snapshots[s.Path], s), append(v.sets[s.Name], s)
	}
}

// listSnapshots returns none for a file system that has none.
func listSnapshots(ctx context.Context, v *volumes.Volume, att *volumes.Attachment) ([]protocol.Snapshot, error) {
	if !v.Record().Abilities().Snapshots {
		return nil, nil
	}
	return att.IO.SnapshotEntries(ctx)
}

func (svc *Service) surveyVolume(ctx context.Context, s *clusterSurvey, name string) (volumeSurvey, error) {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return volumeSurvey{}, err
	}
	record, ok := s.volumes[v.ID]
	if !ok || record.Ejecting {
		return volumeSurvey{}, api.Errorf(api.Unavailable, "volume %s is being ejected or replaced", name)
	}
	return volumeSurvey{record: record, nodes: svc.deps.NodeStates(ctx, v)}, nil
}

// surveySource reads a volume for the move of the image at only, or of all if that is empty.
func (svc *Service) surveySource(ctx context.Context, s *clusterSurvey, name, only string) (*sourceSurvey, error) {
	base, err := svc.surveyVolume(ctx, s, name)
	if err != nil {
		return nil, err
	}
	source := &sourceSurvey{volumeSurvey: base, stay: map[string]bool{}}
	return source, svc.deps.Volumes.With(name, func(v *volumes.Volume, att *volumes.Attachment) error {
		all, err := listSnapshots(ctx, v, att)
		moves := func(s protocol.Snapshot) bool { return goesAlong(&s) && (only == "" || s.Path == only) }
		if err == nil && slices.ContainsFunc(all, moves) {
			all, err = att.IO.Snapshots(ctx) // with their space, which takes longer
		}
		if err != nil {
			return err
		}
		source.setSnapshots(all)
		source.largeBlocks = att.Device.PhysicalBlock > layout.Sector
		source.images, err = att.IO.List(ctx)
		for _, image := range source.images {
			if only != "" && s.busy[records.ImagePlace{VolumeID: v.ID, Path: image.Path}] == nil && image.Path != only {
				source.stay[image.Path] = true
			}
		}
		return err
	})
}

func (svc *Service) surveyDestination(ctx context.Context, s *clusterSurvey, name string) (*destinationSurvey, error) {
	base, err := svc.surveyVolume(ctx, s, name)
	if err != nil {
		return nil, err
	}
	d := &destinationSurvey{volumeSurvey: base, fileAt: svc.fileFinder(ctx, name)}
	err = svc.deps.Volumes.With(name, func(v *volumes.Volume, att *volumes.Attachment) error {
		space, spaceErr := att.IO.Space(ctx)
		all, err := listSnapshots(ctx, v, att)
		d.setSnapshots(all)
		d.room = space.Free - images.Reserve(space.Size)
		d.sectorSize = int64(max(layout.Sector, att.Device.LogicalBlock))
		d.largeBlocks = att.Device.PhysicalBlock > layout.Sector
		return errors.Join(spaceErr, err)
	})
	if api.CodeOf(err) == api.Unavailable {
		d.offline, err = err.Error(), nil
	}
	s.expectAll(d)
	return d, err
}

// fileFinder returns a function that asks a volume once for each path.
func (svc *Service) fileFinder(ctx context.Context, volume string) func(string) (*protocol.File, error) {
	known := map[string]*protocol.File{}
	return func(path string) (*protocol.File, error) {
		if f, ok := known[path]; ok {
			return f, nil
		}
		err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
			f, err := att.IO.File(ctx, path)
			if err == nil {
				known[path] = &f
			}
			return err
		})
		if api.CodeOf(err) == api.NotFound {
			known[path], err = nil, nil
		}
		return known[path], err
	}
}
