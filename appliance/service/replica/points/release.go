package points

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/protocol"
)

// maxFinalSpare is the most that the coordinator wants free for a snapshot. It never wants more than the reserve.
const maxFinalSpare = 1 << 30

// PlanRelease implements roles.Volume.
func (r *Replica) PlanRelease(ctx context.Context, p roles.Point, force bool) error {
	return r.onVolume(func(g *groupVolume) error {
		if err := checkStored(p.Stored); err != nil {
			return err
		}
		plan, err := g.captureForRelease(ctx, force)
		if err != nil {
			return err
		}
		if err := g.makeFolder(ctx, g.own(releasePrefix+p.Stored), privateFolder); err != nil {
			return err
		}
		plan.setLabel(p)
		plan.Folder = g.Folder
		if err := g.writeStored(ctx, plansFolder, plan); !errors.Is(err, fs.ErrExist) {
			return err
		}
		return nil
	})
}

// CheckRelease implements roles.Volume.
func (r *Replica) CheckRelease(ctx context.Context) error {
	_, err := resultOn(r, func(g *groupVolume) (*storedPoint, error) { return g.captureForRelease(ctx, false) })
	return err
}

func (g *groupVolume) captureForRelease(ctx context.Context, force bool) (*storedPoint, error) {
	plan, err := g.capture(ctx)
	if err != nil {
		return nil, err
	}
	if err := g.checkUnused(ctx, plan, force); err != nil {
		return nil, err
	}
	return plan, g.checkRoomForPoint(ctx)
}

// checkRoomForPoint refuses a release whose snapshots would be refused after the images have gone.
func (g *groupVolume) checkRoomForPoint(ctx context.Context) error {
	space, err := g.io.Space(ctx)
	if needed := min(images.Reserve(space.Size), maxFinalSpare); err == nil && space.Free < needed {
		return api.Errorf(api.Full, "volume %s has %s free, and the last point needs %s", g.volume.Name(),
			api.RoundSize(space.Free), api.RoundSize(needed)).WithHint("delete snapshots, or grow the volume")
	}
	return err
}

// checkUnused cannot see a program that has a mapped image open. Release then waits for it.
func (g *groupVolume) checkUnused(ctx context.Context, plan *storedPoint, force bool) error {
	live, paths, err := g.findPlanned(ctx, plan)
	if err != nil {
		return err
	}
	targets, err := g.targetsOf(ctx, paths)
	if err == nil && !force {
		err = g.checkNoHost(ctx, targets, "lunarctl replica release "+g.Name+" --force")
	}
	if err != nil {
		return err
	}
	for _, f := range live {
		if f.Opens > 0 && !g.isMapped(targets, f.Path) {
			return g.errOpen(f.Path)
		}
	}
	return nil
}

func (g *groupVolume) errOpen(at string) error {
	return api.Errorf(api.Busy, "a program or a node has image %s open", g.imageName(at)).
		WithHint("stop the program that uses it in /ClusterStorage")
}

// findPlanned returns the planned images that are still live, by their keys, wherever they are now.
func (g *groupVolume) findPlanned(
	ctx context.Context, plan *storedPoint,
) (map[string]protocol.Stat, imagePaths, error) {
	keys := map[protocol.ImageID]string{}
	for i, id := range plan.Live {
		keys[id] = plan.Images[i].Key
	}
	all, err := g.io.List(ctx)
	live, paths := map[string]protocol.Stat{}, imagePaths{}
	for _, f := range all {
		if key := keys[f.ID]; key != "" && !images.IsReserved(f.Path) {
			live[key], paths[f.Path] = f, true
		}
	}
	return live, paths, err
}

// Release implements roles.Volume. The coordinator moves no image that is open on any node, and nothing opens
// one in the release's folder, so the point lacks no write.
func (r *Replica) Release(ctx context.Context, p roles.Point) (roles.Point, error) {
	return resultOn(r, func(g *groupVolume) (roles.Point, error) {
		made, err := g.makeOnce(ctx, p.Stored, func() error { return g.release(ctx, p) })
		if err == nil {
			_ = g.clearRelease(ctx, p.Stored) // or Drop does
		}
		return made, err
	})
}

func (g *groupVolume) release(ctx context.Context, p roles.Point) error {
	s, err := g.readStored(ctx, plansFolder, p.Stored)
	if err != nil {
		return err
	}
	g.unseal(s)
	folder := g.own(releasePrefix + p.Stored)
	moved, err := g.moveAway(ctx, s, folder)
	if err == nil && len(moved) < len(s.Images) { // a listing can miss an image that is being renamed
		moved, err = g.moveAway(ctx, s, folder)
	}
	if err != nil {
		return err
	}
	for _, at := range s.keepOnly(func(i int) bool { return moved[s.Images[i].Key].ID != 0 }) {
		s.Warnings = append(s.Warnings, g.imageName(g.pathOf(at))+" was deleted or replaced during the release")
	}
	paths := s.filesIn(folder)
	names, err := g.takeParts(ctx, p.Stored, paths, g.takePlain)
	if err != nil {
		return err
	}
	if err := g.finishParts(ctx, s, names, paths); err != nil {
		return err
	}
	if err := g.noteLeft(ctx, &s.pointManifest); err != nil {
		return err
	}
	return g.publish(ctx, s, p)
}

// keepOnly takes the other images out of a plan, and returns their paths.
func (s *storedPoint) keepOnly(keep func(i int) bool) (removed []string) {
	for i := len(s.Images) - 1; i >= 0; i-- {
		if !keep(i) {
			removed = append(removed, s.Images[i].path())
			s.Images, s.Live = slices.Delete(s.Images, i, i+1), slices.Delete(s.Live, i, i+1)
		}
	}
	s.trim()
	return removed
}

// moveAway moves the planned images that are live into the folder, and returns all that it has.
func (g *groupVolume) moveAway(
	ctx context.Context, plan *storedPoint, folder string,
) (map[string]protocol.File, error) {
	live, paths, err := g.findPlanned(ctx, plan)
	if err != nil {
		return nil, err
	}
	if _, err := g.io.File(ctx, folder); err != nil { // Drop removes it first
		return nil, err
	}
	if err := g.unmap(ctx, paths); err != nil {
		return nil, err
	}
	for i := range plan.Images {
		key := plan.Images[i].Key
		f, ok := live[key]
		if !ok {
			continue
		}
		move := func() error { return g.io.MoveFile(ctx, f.Path, f.ID, path.Join(folder, key), false) }
		if err := g.onceClosed(ctx, f.Path, move); err != nil {
			return nil, err
		}
	}
	return g.entries(ctx, folder)
}

// clearRelease removes the moved images that the whole point has, the folder, and then the plan. It fails with
// ENOTEMPTY if the folder has any other image.
func (g *groupVolume) clearRelease(ctx context.Context, stored string) error {
	folder := g.own(releasePrefix + stored)
	moved, err := g.entries(ctx, folder)
	if err != nil {
		return err
	}
	if len(moved) > 0 {
		if err := g.removeMoved(ctx, stored, moved); err != nil {
			return err
		}
	}
	if err := g.removeOne(ctx, folder); err != nil {
		return err
	}
	return g.removeOne(ctx, g.own(plansFolder, stored))
}

func (g *groupVolume) removeMoved(ctx context.Context, stored string, moved map[string]protocol.File) error {
	s, err := g.readWhole(ctx, g.newSnapshotIndex(), stored)
	if isLost(err) {
		return nil
	}
	if err != nil {
		return err
	}
	for i := range s.Images {
		if f, ok := moved[s.Images[i].Key]; ok {
			if err := g.removeTree(ctx, &f); err != nil {
				return err
			}
		}
	}
	return nil
}

// undoRelease returns the images of a release that has made no whole point to their paths and their targets.
func (g *groupVolume) undoRelease(ctx context.Context, stored string) error {
	moved, err := g.entries(ctx, g.own(releasePrefix+stored))
	if err != nil {
		return err
	}
	plan, err := g.readStored(ctx, plansFolder, stored)
	if isLost(err) && len(moved) == 0 {
		return nil
	}
	if err != nil {
		return err
	}
	g = g.inFolder(plan.Folder)
	for i := range plan.Images {
		if f, ok := moved[plan.Images[i].Key]; ok {
			if err := g.resume(ctx, f.Path, g.pathOf(plan.Images[i].path())); err != nil {
				return err
			}
		}
	}
	return g.mapAgain(ctx, plan)
}

// inFolder returns a copy of g with another Folder.
func (g *groupVolume) inFolder(folder string) *groupVolume {
	other := *g
	other.Replica = g.store.Replica(g.Group)
	other.Folder = folder
	return &other
}

// mapAgain gives the planned images that are at their paths their setup. It only warns of a conflict.
func (g *groupVolume) mapAgain(ctx context.Context, plan *storedPoint) error {
	live, _, err := g.findPlanned(ctx, plan)
	if err != nil {
		return err
	}
	plan.keepOnly(func(i int) bool { return live[plan.Images[i].Key].Path == g.pathOf(plan.Images[i].path()) })
	g.unseal(plan)
	d, _ := (&pointClones{groupVolume: g, point: &wholePoint{storedPoint: plan}, folder: g.Folder}).promotedSetup()
	steps, err := g.deps.Setups.Plan(ctx, g.VolumeID, d, setupParts)
	if api.CodeOf(err) == api.Exists {
		g.recordWarning(ctx, "its images were restored without their LUNs: "+err.Error())
		return nil
	}
	if err != nil {
		return err
	}
	return g.deps.Setups.Apply(ctx, steps)
}

// resume moves a file to a free path, where the snapshots of the former image become its own.
func (g *groupFiles) resume(ctx context.Context, from, to string) error {
	return g.io.ReplaceImage(ctx, from, to, "unused", 0) // nothing is replaced, so no snapshot is taken
}

// lastRelease is what the last release has taken from this site.
type lastRelease struct {
	Images  map[string][]byte `json:"images"` // their paths, by key
	Targets []string          `json:"targets"`

	Identities map[string]string `json:"identities,omitempty"` // the NAAs of the images, by key
}

func (g *groupFiles) noteLeft(ctx context.Context, m *pointManifest) error {
	left := lastRelease{Images: map[string][]byte{}, Identities: identitiesByKey(m.Setup)}
	for i := range m.Images {
		left.Images[m.Images[i].Key] = m.Images[i].Path
	}
	for _, t := range m.Setup.Targets {
		left.Targets = append(left.Targets, t.Name)
	}
	return g.replaceFile(ctx, g.own(leftFile), left)
}
