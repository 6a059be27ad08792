package points

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/export"
	"lunar/datapath/coordinator"
	"lunar/internal/clock"
)

// imagePaths is a set of paths on the replica's volume.
type imagePaths map[string]bool

func (g *Group) mapsOneOf(paths imagePaths) func(records.LUN) bool {
	return func(l records.LUN) bool { return l.VolumeID == g.VolumeID && paths[l.Path] }
}

// isMapped reports whether one of the targets maps the image.
func (g *Group) isMapped(targets []records.Target, path string) bool {
	isIt := g.mapsOneOf(imagePaths{path: true})
	return slices.ContainsFunc(targets, func(t records.Target) bool { return slices.ContainsFunc(t.LUNs, isIt) })
}

// targetsOf returns the targets that map one of the images, also those of attachments.
func (g *groupVolume) targetsOf(ctx context.Context, paths imagePaths) ([]records.Target, error) {
	all, err := g.deps.DB.Targets(ctx)
	other := func(t records.Target) bool { return !slices.ContainsFunc(t.LUNs, g.mapsOneOf(paths)) }
	return slices.DeleteFunc(all, other), err
}

// checkNoHost refuses while a host is logged in to one of the targets, on any node.
func (g *groupVolume) checkNoHost(ctx context.Context, targets []records.Target, hint string) error {
	if len(targets) == 0 {
		return nil
	}
	all, err := g.deps.Sessions.Sessions(ctx)
	if err != nil {
		return err
	}
	for i := range all.Sessions {
		s := &all.Sessions[i]
		if slices.ContainsFunc(targets, func(t records.Target) bool { return t.Name == s.Target }) {
			return api.Errorf(api.Refused, "%s is logged in to target %s from %s", s.Initiator, s.Target, s.Remote).
				WithForceHint("log the host out; or, to proceed and let its I/O fail: %s", hint)
		}
	}
	if len(all.Silent) > 0 {
		return api.Errorf(api.Refused, "node %s did not report whether hosts are logged in there", all.Silent[0]).
			WithForceHint("see `lunarctl cluster status`; or, to proceed and let their I/O fail: %s", hint)
	}
	return nil
}

// unmap removes the LUNs of the images. A target that has no others goes too, so that it comes back with the
// access rules that it has by then at the other site.
func (g *groupVolume) unmap(ctx context.Context, paths imagePaths) error {
	targets, err := g.targetsOf(ctx, paths)
	if err != nil {
		return err
	}
	for i := range targets {
		if err := g.unmapIn(ctx, targets[i].Name, paths); err != nil && !errors.Is(err, store.ErrNotFound) {
			return err
		}
	}
	return nil
}

var errTargetStays = errors.New("the target has other LUNs, or belongs to a host or group")

func (g *groupVolume) unmapIn(ctx context.Context, name string, paths imagePaths) error {
	without := func(t records.Target) records.Target {
		t.LUNs = slices.DeleteFunc(slices.Clone(t.LUNs), g.mapsOneOf(paths))
		return t
	}
	event := records.Event{Kind: "target.delete", Target: name, Volume: g.volume.Name(),
		Text: fmt.Sprintf("target %s was deleted with the LUNs of replica %s", name, g.Name)}
	err := g.deps.DB.DeleteTarget(records.WithTargetCheck(ctx, func(t *records.Target) error {
		if len(without(*t).LUNs) > 0 || t.ManagedBy != "" {
			return errTargetStays
		}
		return nil
	}), name)
	if errors.Is(err, errTargetStays) {
		event.Kind, event.Text = "target.unmap", fmt.Sprintf("the LUNs of replica %s in %s were unmapped", g.Name, name)
		err = g.deps.DB.MergeTarget(ctx, name, g.VolumeID, func(all []records.Target) (records.Target, error) {
			if i := slices.IndexFunc(all, func(t records.Target) bool { return t.Name == name }); i >= 0 {
				return without(all[i]), nil
			}
			return records.Target{}, store.ErrNotFound
		})
	}
	if err != nil {
		return err
	}
	g.deps.Events.Record(ctx, event)
	// It fails for a target that is gone. A node that is not reached follows by its watch.
	_ = export.NewSetupAccess(g.deps.Targets).Serve(ctx, name, nil)
	return nil
}

// The nodes get closeWait to close an image that was unmapped.
const (
	closeWait  = 10 * time.Second
	closePause = 50 * time.Millisecond
)

// onceClosed repeats a change of the image at a path while that is open, for closeWait at most.
func (g *groupVolume) onceClosed(ctx context.Context, at string, change func() error) error {
	for end := time.Now().Add(closeWait); ; {
		if err := change(); !errors.Is(err, coordinator.ErrInUse) {
			return err
		}
		if time.Now().After(end) || clock.Sleep(ctx, closePause) != nil {
			return g.errOpen(at)
		}
	}
}
