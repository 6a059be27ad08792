package points

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
	"lunar/datapath/protocol"
)

// A replica follows the LUN numbers of its primary, where each reuse of a number was requested.
const setupParts = setup.Disks | setup.Targets | setup.Secrets | setup.Settings | setup.ReuseNumbers

// errChanged means that a look at the images has to be repeated.
var errChanged = api.Errorf(api.Busy, "images were renamed or replaced while their point was being taken")

// capture describes the live images with their setup. It changes nothing on the volume. If the sources have
// followed a rename meanwhile, g gets them: by the old ones, the image would seem deleted.
func (g *groupVolume) capture(ctx context.Context) (*storedPoint, error) {
	for range takeTries {
		s, failure := g.captureSources(ctx)
		if g.Current == nil {
			return s, failure
		}
		now, err := g.Current(ctx)
		if err != nil {
			return nil, err
		}
		if now.Folder == g.Folder && slices.Equal(now.Sources, g.Sources) {
			return s, failure
		}
		now.Joining = g.Joining
		g.Replica = &Replica{Group: now, Current: g.Current, store: g.store}
	}
	return nil, errChanged
}

func (g *groupVolume) captureSources(ctx context.Context) (*storedPoint, error) {
	if err := g.checkVolume(); err != nil {
		return nil, err
	}
	before, err := g.io.List(ctx)
	if err != nil {
		return nil, err
	}
	d, err := g.deps.Setups.CaptureFor(ctx, g.VolumeID, setupParts|taskParts, func(at string) bool {
		_, ok := g.relative(at)
		return ok
	})
	if err != nil {
		return nil, err
	}
	s := &storedPoint{}
	s.Version, s.Instant, s.Sources = manifestVersion, store.NewID(), g.Sources
	if err := g.describeImages(ctx, s, d.Images); err != nil {
		return nil, err
	}
	if err := g.checkNoneMissed(s, before); err != nil {
		return nil, err
	}
	if err := g.checkNoneRecovered(ctx, s); err != nil {
		return nil, err
	}
	if err := g.describeFolders(ctx, s); err != nil {
		return nil, err
	}
	if err := g.assignKeys(ctx, s); err != nil {
		return nil, err
	}
	g.adoptSetup(s, d)
	if err := s.check(); err != nil {
		return nil, api.Errorf(api.Invalid, "the images of replica %s do not form a valid point: %v", g.Name, err).
			WithHint("specify other sources: lunarctl replica set %s --source VOLUME/PATH", g.Name)
	}
	s.Warnings = append(s.Warnings, g.emptySources(s)...)
	return s, nil
}

// describeImages refuses an image that cannot be read: at the other site it would seem deleted.
func (g *groupVolume) describeImages(ctx context.Context, s *storedPoint, all []setup.Image) error {
	for _, im := range all {
		relative, ok := g.relative(im.Path)
		if !ok && (im.ID != 0 || !g.hasSourceIn(im.Path)) {
			continue
		}
		f, err := g.io.File(ctx, im.Path)
		switch {
		case isAbsent(err) && im.ID == 0: // it is only mapped
			continue
		case im.ID == 0 && (err != nil || isFolder(&f)):
			return api.Errorf(api.Failed, "%s cannot be read", g.imageName(im.Path)).
				WithHint("repair the volume: lunarctl volume repair %s", g.volume.Name())
		case err != nil && !isAbsent(err):
			return err
		case err != nil || uint64(f.ID) != im.ID:
			return errChanged
		}
		live := pointImage{pointEntry: entryOf(relative, &f), Size: f.Size, Used: f.Used, Thick: im.Thick}
		s.Images, s.Live = append(s.Images, live), append(s.Live, f.ID)
	}
	return nil
}

// checkNoneMissed returns errChanged if s lacks an image that the group had just before. It may have been
// deleted, but a listing can also miss one that is being renamed.
func (g *Group) checkNoneMissed(s *storedPoint, before []protocol.Stat) error {
	missed := map[protocol.ImageID]bool{}
	for _, f := range before {
		if _, ok := g.relative(f.Path); ok {
			missed[f.ID] = true
		}
	}
	for _, id := range s.Live {
		delete(missed, id)
	}
	if len(missed) == 0 {
		return nil
	}
	return errChanged
}

// hasSourceIn reports whether a folder of the volume contains all of a source.
func (g *Group) hasSourceIn(folder string) bool {
	below := func(source string) bool { return images.IsWithin(g.pathOf(source), folder) }
	return below("") || slices.ContainsFunc(g.Sources, below)
}

func (g *groupVolume) describeFolders(ctx context.Context, s *storedPoint) error {
	for _, folder := range slices.Sorted(maps.Keys(s.folderPaths())) {
		f, err := g.io.File(ctx, g.pathOf(folder))
		if isAbsent(err) {
			return errChanged
		}
		if err != nil {
			return err
		}
		s.Folders = append(s.Folders, entryOf(folder, &f))
	}
	return nil
}

// adoptSetup gives s the part of the volume's setup that concerns its images.
func (g *Group) adoptSetup(s *storedPoint, d *setup.Description) {
	keys := map[string]string{}
	for i := range s.Images {
		keys[g.pathOf(s.Images[i].path())] = s.Images[i].Key
	}
	s.Setup = &setup.Description{Version: d.Version, SectorSize: d.SectorSize, Targets: d.Targets}
	s.Setup.Limits = g.limitsOf(&s.pointManifest, d)
	g.adoptTasks(&s.pointManifest, d)
	s.Setup.Forwards = map[string][]records.FormerVolume{}
	for at, former := range d.Forwards {
		if key := keys[at]; key != "" {
			s.Setup.Forwards[key] = former
		}
	}
	for _, im := range d.Images {
		if im.NAA != "" {
			s.Setup.Images = append(s.Setup.Images, setup.Image{Path: keys[im.Path], NAA: im.NAA, Serial: im.Serial})
		}
	}
	for _, t := range d.Targets {
		for i := range t.LUNs {
			t.LUNs[i].Path = keys[t.LUNs[i].Path]
		}
	}
	s.trim()
	s.Setup.Targets = slices.DeleteFunc(s.Setup.Targets, func(t setup.Target) bool {
		if isTestTarget(t.Name) {
			s.Warnings = append(s.Warnings, "target "+t.Name+" is skipped: its name is reserved for tests")
		}
		return isTestTarget(t.Name)
	})
}

func (g *groupVolume) emptySources(s *storedPoint) (warnings []string) {
	if len(g.Sources) == 0 && g.Folder != "" && len(s.Images) == 0 {
		return []string{"there is no image at " + g.imageName(g.Folder)}
	}
	for _, source := range g.Sources {
		has := func(im pointImage) bool { return images.IsWithin(im.path(), source) }
		if source != "" && !slices.ContainsFunc(s.Images, has) {
			warnings = append(warnings, "there is no image at "+g.imageName(g.pathOf(source)))
		}
	}
	return warnings
}

// assignKeys gives each image the key that its file had in the last point or got from a promotion, or else
// the key of its path. A wrong guess only makes more travel.
func (g *groupVolume) assignKeys(ctx context.Context, s *storedPoint) error {
	last, err := g.lastPoint(ctx)
	if err != nil {
		return err
	}
	byFile, byPath := last.keys()
	taken := map[string]bool{}
	for _, guess := range []func(i int) string{
		func(i int) string { return byFile[s.Live[i]] },
		func(i int) string {
			mark, _ := readMark(ctx, g.io, g.pathOf(s.Images[i].path()), s.Live[i])
			if mark.replica != g.ID {
				return ""
			}
			return mark.key
		},
		func(i int) string { return byPath[s.Images[i].path()] },
		func(int) string { return store.NewID() },
	} {
		for i := range s.Images {
			if s.Images[i].Key != "" {
				continue
			}
			if key := guess(i); keyForm.MatchString(key) && !taken[key] {
				s.Images[i].Key, taken[key] = key, true
			}
		}
	}
	s.inheritOrigins(&last.pointManifest)
	return nil
}

// lastPoint returns the newest point, or else an empty point.
func (g *groupVolume) lastPoint(ctx context.Context) (*storedPoint, error) {
	all, err := g.newestFirst(ctx)
	if err != nil || len(all) == 0 {
		return &storedPoint{}, err
	}
	last, err := g.readStored(ctx, pointsFolder, all[0])
	return cmp.Or(last, &storedPoint{}), err
}

func (s *storedPoint) keys() (byFile map[protocol.ImageID]string, byPath map[string]string) {
	byFile, byPath = map[protocol.ImageID]string{}, map[string]string{}
	for i := range s.Images {
		byPath[s.Images[i].path()] = s.Images[i].Key
	}
	for i, id := range s.Live {
		byFile[id] = s.Images[i].Key
	}
	return byFile, byPath
}

// Identities returns the NAA of each live image, or "" for an image without one.
func (r *Replica) Identities(ctx context.Context) (naas []string, _ error) {
	covered := func(at string) bool { _, ok := r.relative(at); return ok }
	d, err := r.store.deps.Setups.CaptureFor(ctx, r.VolumeID, setup.Disks, covered)
	if err != nil {
		return nil, err
	}
	for _, im := range d.Images {
		if covered(im.Path) {
			naas = append(naas, im.NAA)
		}
	}
	return naas, nil
}
