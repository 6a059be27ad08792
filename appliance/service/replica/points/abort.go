package points

import (
	"context"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/service/images"
	"lunar/datapath/coordinator"
)

// CheckUnmapPromoted implements roles.Volume.
func (r *Replica) CheckUnmapPromoted(ctx context.Context, term string) error {
	return r.onVolume(func(g *groupVolume) error {
		paths, err := g.findPromoted(ctx, term)
		if err != nil {
			return err
		}
		targets, err := g.targetsOf(ctx, paths)
		if err != nil {
			return err
		}
		return g.checkNoHost(ctx, targets, "lunarctl replica release "+g.Name+" --force")
	})
}

// UnmapPromoted implements roles.Volume. With their new identities the images can be mapped again, without a host
// taking them for the disks of the other site.
func (r *Replica) UnmapPromoted(ctx context.Context, term string) error {
	return r.onVolume(func(g *groupVolume) error {
		paths, err := g.findPromoted(ctx, term)
		if err != nil {
			return err
		}
		if err := g.unmap(ctx, paths); err != nil {
			return err
		}
		for at := range paths {
			if err := g.awaitClosed(ctx, at); err != nil {
				return err
			}
			err := export.NewSetupAccess(g.deps.Targets).StoreDiskID(ctx, g.volume.Name(), at, records.NewDiskID())
			if ignoreAbsent(err) != nil {
				return fmt.Errorf("give %s a new identity: %w", g.imageName(at), err)
			}
		}
		return nil
	})
}

// awaitClosed returns when no node has the image open. A node that is slow to drop a LUN would serve it as soon as
// the site is a standby.
func (g *groupVolume) awaitClosed(ctx context.Context, at string) error {
	return g.onceClosed(ctx, at, func() error {
		f, err := g.io.Stat(ctx, at)
		if err == nil && f.Opens > 0 {
			return coordinator.ErrInUse
		}
		return ignoreAbsent(err)
	})
}

// findPromoted returns the images that the promotion of a term has made, wherever they are now. An image that cannot
// be read is an error only if it is mapped, so damage elsewhere on the volume does not keep the site promoting.
func (g *groupVolume) findPromoted(ctx context.Context, term string) (imagePaths, error) {
	targets, err := g.deps.DB.Targets(ctx)
	if err != nil {
		return nil, err
	}
	all, err := g.io.List(ctx)
	if err != nil {
		return nil, err
	}
	paths := imagePaths{}
	for _, f := range all {
		if images.IsReserved(f.Path) {
			continue
		}
		switch mark, err := readMark(ctx, g.io, f.Path, f.ID); {
		case err == nil && mark.replica == g.ID && mark.purpose == term:
			paths[f.Path] = true
		case ignoreAbsent(err) != nil && (ctx.Err() != nil || g.isMapped(targets, f.Path)):
			return nil, fmt.Errorf("cannot determine whether the failover created %s: %w", g.imageName(f.Path), err)
		}
	}
	return paths, nil
}
