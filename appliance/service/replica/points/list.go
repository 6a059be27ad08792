package points

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/protocol"
)

// pointSummary is what a node remembers of a manifest.
type pointSummary struct {
	Info
	stored string
	serial int64
	files  []protocol.ImageID
}

// summaries returns those of all manifests by Stored, with nil for one that is damaged or just gone.
func (g *groupVolume) summaries(ctx context.Context) (map[string]*pointSummary, error) {
	files, err := g.entries(ctx, g.own(pointsFolder))
	if err != nil {
		return nil, err
	}
	g.store.mu.Lock()
	known := g.store.summaries[g.ID] // it is replaced, never changed
	g.store.mu.Unlock()
	all, byFile := map[string]*pointSummary{}, map[protocol.ImageID]*pointSummary{}
	for stored, f := range files {
		if checkStored(stored) != nil {
			continue
		}
		summary := known[f.ID]
		if summary == nil || summary.stored != stored {
			if summary, err = g.summarize(ctx, stored); err != nil && !isLost(err) {
				return nil, err
			}
		}
		all[stored], byFile[f.ID] = summary, summary
	}
	g.store.mu.Lock()
	defer g.store.mu.Unlock()
	g.store.summaries[g.ID] = byFile
	return all, nil
}

func (g *groupVolume) summarize(ctx context.Context, stored string) (*pointSummary, error) {
	s, err := g.readStored(ctx, pointsFolder, stored)
	if err != nil {
		return nil, err
	}
	return &pointSummary{Info{s.Sources, s.Warnings}, stored, s.Label.Serial, s.Files}, nil
}

// newestFirst returns the points whose manifests can be read.
func (g *groupVolume) newestFirst(ctx context.Context) (stored []string, err error) {
	all, err := g.summaries(ctx)
	maps.DeleteFunc(all, func(_ string, s *pointSummary) bool { return s == nil })
	later := func(a, b string) int { return cmp.Compare(all[b].serial, all[a].serial) }
	return slices.SortedFunc(maps.Keys(all), later), err
}

// List implements roles.Volume.
func (r *Replica) List(ctx context.Context) (map[string]roles.Condition, error) {
	return resultOn(r, func(g *groupVolume) (map[string]roles.Condition, error) { return g.list(ctx) })
}

// list looks at releases, manifests and snapshots in this order, so that a point that is being made is
// neither missed nor taken for broken.
func (g *groupVolume) list(ctx context.Context) (map[string]roles.Condition, error) {
	left := g.putBackOwnFiles(ctx)
	found, err := g.listReleases(ctx)
	if err != nil {
		return nil, err
	}
	for stored, condition := range left {
		found[stored] = max(found[stored], condition)
	}
	summaries, err := g.summaries(ctx)
	if err != nil {
		return nil, err
	}
	snapshots := g.newSnapshotIndex()
	if err := snapshots.load(ctx); err != nil {
		return nil, err
	}
	for stored := range snapshots.byPoint {
		if checkStored(stored) == nil {
			found[stored] = max(found[stored], roles.Partial)
		}
	}
	for stored, s := range summaries {
		if s != nil {
			if _, condition := snapshots.find(s.files); condition != roles.Broken {
				found[stored] = condition
				continue
			}
		}
		if there, err := g.exists(ctx, g.own(pointsFolder, stored)); err != nil {
			return nil, err
		} else if there { // else it is being dropped
			found[stored] = snapshots.conditionOfBroken(stored)
		}
	}
	return found, nil
}

func (g *groupFiles) listReleases(ctx context.Context) (map[string]roles.Condition, error) {
	plans, err := g.entries(ctx, g.own(plansFolder))
	if err != nil {
		return nil, err
	}
	found := map[string]roles.Condition{}
	for stored := range plans {
		found[stored] = roles.Partial
	}
	folders, err := g.ownFolders(ctx, releasePrefix)
	for stored, f := range folders {
		moved, err := g.entries(ctx, f.Path)
		if err != nil {
			return nil, err
		}
		if found[stored] = roles.Partial; len(moved) > 0 {
			found[stored] = roles.Moving
		}
	}
	return found, err
}

// Label implements roles.Volume.
func (r *Replica) Label(ctx context.Context, stored string) (p roles.Point, ok bool, err error) {
	err = r.onVolume(func(g *groupVolume) error {
		s, err := g.readStored(ctx, pointsFolder, stored)
		if isAbsent(err) {
			s, err = g.readStored(ctx, plansFolder, stored)
		}
		if ok = err == nil; ok {
			p = s.Label
		}
		if isLost(err) {
			return nil
		}
		return err
	})
	return p, ok, err
}

// Describe returns what a point's manifest says.
func (r *Replica) Describe(ctx context.Context, stored string) (Info, error) {
	return resultOn(r, func(g *groupVolume) (Info, error) {
		s, err := g.summarize(ctx, stored)
		if err != nil {
			return Info{}, err
		}
		return s.Info, nil
	})
}

// HasImage reports whether a failover to a point would create an image at a path of the volume.
func (r *Replica) HasImage(ctx context.Context, stored, at string) (bool, error) {
	return resultOn(r, func(g *groupVolume) (bool, error) {
		s, err := g.readStored(ctx, pointsFolder, stored)
		if err != nil {
			return false, err
		}
		return slices.ContainsFunc(s.Images, func(im pointImage) bool { return g.pathOf(im.path()) == at }), nil
	})
}

// Drop implements roles.Volume.
func (r *Replica) Drop(ctx context.Context, stored string) error {
	return r.onVolume(func(g *groupVolume) error { return g.drop(ctx, g.newSnapshotIndex(), stored) })
}

func (g *groupVolume) drop(ctx context.Context, snapshots *snapshotIndex, stored string) error {
	if err := checkStored(stored); err != nil {
		return err
	}
	if err := g.clearRelease(ctx, stored); errors.Is(err, unix.ENOTEMPTY) {
		return api.Errorf(api.Refused, "a release of replica %s has moved images that are not in any intact point",
			g.Name).
			WithForceHint(
				"if the release cannot continue, move the images back with: lunarctl replica delete %s --force",
				g.Name)
	} else if err != nil {
		return err
	}
	manifest := g.own(pointsFolder, stored) // somebody may be reading it
	if err := g.onceClosed(ctx, manifest, func() error { return g.removeOne(ctx, manifest) }); err != nil {
		return err
	}
	return snapshots.remove(ctx, stored, nil)
}

// Remove deletes all points and files of the replica. It deletes no image: those that an unfinished release
// has moved go back to their paths. It needs neither Folder nor Sources.
func (r *Replica) Remove(ctx context.Context) error {
	return r.onVolume(func(g *groupVolume) error {
		found, err := g.list(ctx)
		if err != nil {
			return err
		}
		for stored, condition := range found {
			if condition == roles.Whole {
				continue
			}
			if err := g.undoRelease(ctx, stored); err != nil {
				return fmt.Errorf("restore the images moved by a release: %w", err)
			}
		}
		snapshots := g.newSnapshotIndex()
		for stored := range found {
			if err := g.drop(ctx, snapshots, stored); err != nil {
				return err
			}
		}
		g.store.mu.Lock()
		delete(g.store.summaries, g.ID)
		g.store.mu.Unlock()
		return cmp.Or(g.removeOne(ctx, g.SeedStaging()), g.removeAll(ctx, g.own()))
	})
}
