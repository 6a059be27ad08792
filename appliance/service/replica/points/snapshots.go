package points

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
)

// snapshotIndex has the snapshots of a replica. It lists them once, when they are first needed.
type snapshotIndex struct {
	g       *groupVolume
	byID    map[protocol.ImageID]protocol.Snapshot
	byPoint map[string][]protocol.Snapshot // by Stored
}

func (g *groupVolume) newSnapshotIndex() *snapshotIndex { return &snapshotIndex{g: g} }

func (g *Group) snapshotPrefix() string { return "replica-" + g.ID + "-" }

// PointOf returns the replica and the point that a snapshot of protocol.ReplicaSnapshots belongs to.
func PointOf(snapshot string) (id, stored string) {
	id, rest, _ := strings.Cut(strings.TrimPrefix(snapshot, "replica-"), "-")
	stored, _, _ = strings.Cut(rest, "-")
	return id, stored
}

// newSnapshotName is random, so that two tries at one point do not meet.
func (g *Group) newSnapshotName(stored string) string {
	return fmt.Sprintf("%s%s-%.4s", g.snapshotPrefix(), stored, store.NewID())
}

func (x *snapshotIndex) load(ctx context.Context) error {
	if x.byID != nil {
		return nil
	}
	all, err := x.g.io.SnapshotEntries(ctx)
	if err != nil {
		return api.Errorf(api.Unavailable, "the snapshots of volume %s cannot be listed: %v", x.g.volume.Name(), err)
	}
	x.byID, x.byPoint = map[protocol.ImageID]protocol.Snapshot{}, map[string][]protocol.Snapshot{}
	prefix := x.g.snapshotPrefix()
	for _, s := range all {
		if rest, ok := strings.CutPrefix(s.Name, prefix); ok {
			stored, _, _ := strings.Cut(rest, "-")
			x.byID[s.ID], x.byPoint[stored] = s, append(x.byPoint[stored], s)
		}
	}
	return nil
}

// find returns the files with these IDs, and their condition: Whole, Unverified or Broken. A point with an unverified
// file is not Broken while another file is merely unreadable.
func (x *snapshotIndex) find(ids []protocol.ImageID) (files []protocol.Snapshot, _ roles.Condition) {
	unverified, unreadable := false, false
	for _, id := range ids {
		s, ok := x.byID[id]
		if !ok || id == 0 || s.Unfinished || s.Damaged != "" && !s.Unverified {
			return nil, roles.Broken
		}
		unverified = unverified || s.Unverified
		unreadable = unreadable || s.Unexamined
		files = append(files, s)
	}
	switch {
	case unverified:
		return files, roles.Unverified
	case unreadable:
		return nil, roles.Broken
	}
	return files, roles.Whole
}

// conditionOfBroken returns Broken or Inconclusive for a point that cannot be used. It goes by the names of the
// snapshots, because a file that cannot be read has no ID.
func (x *snapshotIndex) conditionOfBroken(stored string) roles.Condition {
	mayBeIntact := func(s protocol.Snapshot) bool { return s.Unverified || s.Unexamined || s.ID == 0 }
	if slices.ContainsFunc(x.byPoint[stored], mayBeIntact) {
		return roles.Inconclusive
	}
	return roles.Broken
}

// remove deletes the snapshots of a point, except those that have one of the files to keep.
func (x *snapshotIndex) remove(ctx context.Context, stored string, keep []protocol.Snapshot) error {
	if err := x.load(ctx); err != nil {
		return err
	}
	settled := map[string]bool{}
	for _, s := range keep {
		settled[s.Name] = true
	}
	for _, s := range x.byPoint[stored] {
		if settled[s.Name] {
			continue
		}
		if err := ignoreAbsent(x.g.io.DeleteListedSnapshot(ctx, s, true)); err != nil {
			return err
		}
		settled[s.Name] = true
	}
	return nil
}

// takeFunc takes one snapshot of a point.
type takeFunc func(ctx context.Context, name string, paths []string) error

func (g *groupVolume) takePlain(ctx context.Context, name string, paths []string) error {
	_, err := g.io.Snapshot(ctx, name, paths)
	return err
}

// takeParts takes the snapshots of a point, and returns their names.
func (g *groupVolume) takeParts(
	ctx context.Context, stored string, paths []string, take takeFunc,
) (map[string]bool, error) {
	names := map[string]bool{}
	for _, part := range snapshot.Parts(paths) {
		name := g.newSnapshotName(stored)
		for names[name] {
			name = g.newSnapshotName(stored)
		}
		if err := take(ctx, name, part); err != nil {
			return nil, err
		}
		names[name] = true
	}
	return names, nil
}

// finishParts waits for the snapshots, since an unfinished one may yet be discarded. It gives s their files
// and sizes; paths are in the order of its images.
func (g *groupVolume) finishParts(ctx context.Context, s *storedPoint, names map[string]bool, paths []string) error {
	if err := g.io.AwaitSnapshots(ctx, func(f protocol.Snapshot) bool { return names[f.Name] }); err != nil {
		return err
	}
	snapshots := g.newSnapshotIndex()
	if err := snapshots.load(ctx); err != nil {
		return err
	}
	byPath := map[string]protocol.Snapshot{}
	for _, f := range snapshots.byID {
		if names[f.Name] && !f.Unfinished {
			byPath[f.Path] = f
		}
	}
	s.Files = nil
	for i, at := range paths {
		f := byPath[at]
		if f.ID == 0 {
			return api.Errorf(api.Failed, "the snapshot of %s was deleted or discarded before it was finished",
				g.imageName(g.pathOf(s.Images[i].path())))
		}
		s.Files, s.Images[i].Size = append(s.Files, f.ID), f.Size
	}
	return nil
}

// publish writes the manifest that makes s a point. It is no error that another try was first.
func (g *groupVolume) publish(ctx context.Context, s *storedPoint, p roles.Point) error {
	s.setLabel(p)
	if err := g.writeStored(ctx, pointsFolder, s); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
