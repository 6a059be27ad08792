package points

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
)

// takeTries bounds the tries at a point whose images are deleted or renamed meanwhile.
const takeTries = 3

// Take implements roles.Volume. An image whose hook fails is taken without it, since the other site would
// take an image that is left out for deleted.
func (r *Replica) Take(ctx context.Context, p roles.Point) (roles.Point, error) {
	return resultOn(r, func(g *groupVolume) (roles.Point, error) {
		return g.makeOnce(ctx, p.Stored, func() (err error) {
			for range takeTries {
				if err = g.take(ctx, p); !errors.Is(err, errChanged) && !isAbsent(err) {
					break
				}
			}
			if err == nil {
				g.removeWork(ctx, "") // these are from the time as a standby
				_ = g.removeAll(ctx, g.own(seedFolder))
			}
			return err
		})
	})
}

func (g *groupVolume) take(ctx context.Context, p roles.Point) error {
	s, err := g.capture(ctx)
	if err != nil {
		return err
	}
	var paths []string
	for i := range s.Images {
		paths = append(paths, g.pathOf(s.Images[i].path()))
	}
	names, err := g.takeParts(ctx, p.Stored, paths, func(ctx context.Context, name string, part []string) error {
		warnings, err := g.takeWithHooks(ctx, name, part)
		s.Warnings = append(s.Warnings, warnings...)
		return err
	})
	if err != nil {
		return err
	}
	if err := g.checkUnmoved(ctx, s.Live, paths); err != nil {
		return err
	}
	if err := g.finishParts(ctx, s, names, paths); err != nil {
		return err
	}
	if err := g.findOrigins(ctx, s); err != nil {
		return err
	}
	if g.Joining.Budget > 0 {
		if err := g.deferNewImages(ctx, s, g.Joining); err != nil {
			return err
		}
	}
	return g.publish(ctx, s, p)
}

func (g *groupVolume) takeWithHooks(ctx context.Context, name string, paths []string) (warnings []string, err error) {
	taken := false
	withHooks := func(hooked []string) error {
		group := snapshot.Group{Name: name, Paths: paths, Hooked: hooked, NoHooks: hooked == nil}
		out, err := g.deps.Hooks.TakeGroup(ctx, g.volume, g.att, group)
		taken, warnings = err == nil, append(warnings, out.Warnings...)
		return err
	}
	doWithout := func(failed []string, cause error) {
		why := &api.Error{Message: cause.Error()}
		errors.As(cause, &why) // its hint is for a snapshot
		warnings = append(warnings,
			fmt.Sprintf("%s was taken without its hook: %s", strings.Join(failed, ", "), why.Message))
	}
	if !g.NoHooks {
		err = snapshot.AroundFailedHooks(paths, withHooks, doWithout)
	}
	if err == nil && !taken {
		err = withHooks(nil)
	}
	return warnings, err
}

// checkUnmoved returns errChanged if a snapshot may have another file than the one whose identity was read.
func (g *groupVolume) checkUnmoved(ctx context.Context, files []protocol.ImageID, paths []string) error {
	all, err := g.io.List(ctx)
	if err != nil {
		return err
	}
	fileAt, present := map[string]protocol.ImageID{}, map[protocol.ImageID]bool{}
	for _, f := range all {
		fileAt[f.Path], present[f.ID] = f.ID, true
	}
	for i, at := range paths {
		now, taken := fileAt[at]
		if deleted := !taken && !present[files[i]]; now != files[i] && !deleted {
			return errChanged
		}
	}
	return nil
}
