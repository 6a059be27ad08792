package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/setup"
)

// chooseCopies finds a copy of each image, and takes those without one out of the setup.
func (r *volumeRestore) chooseCopies(ctx context.Context, setupPoint string) error {
	var listed []archive.Image
	for _, im := range r.setup.Images {
		listed = append(listed, archive.Image{Path: im.Path, LiveID: im.ID, NAA: im.NAA})
	}
	index := r.point.Survey.Disks(ctx, readIdentities) // it adds the identities that Copies compares
	copies, err := r.point.Copies(listed, setupPoint)
	if err != nil {
		return err
	}
	described, inUse := r.matchImages(copies)
	r.earlier = map[string]map[string]setup.Image{}
	if err := r.followMoves(ctx, index, copies, described); err != nil {
		return err
	}
	if last := r.point.LastWithImages(); len(copies) == 0 && last != "" {
		if len(r.result.Elsewhere)+len(r.result.LeftOut) == 0 {
			return api.Errorf(api.NotFound, "volume %s had no images at point %s", r.point.Volume, r.point.Name).
				WithHint("to restore its earlier images, use --point %s", last)
		}
		r.warn("the volume had no images at point %s; to restore its earlier images, use --point %s",
			r.point.Name, last)
	}
	r.setup.Images = nil
	for _, path := range slices.Sorted(maps.Keys(copies)) {
		im := described[path]
		im.Path = path
		c := copies[path]
		if !isOtherFile(&im, c) || !c.IsOtherDisk(im.NAA) { // damage to another disk's copy does not matter
			c, err = r.avoidDamage(ctx, path, c, inUse)
		}
		if c != nil {
			c, err = r.identify(ctx, &im, c)
		}
		if err != nil {
			return err
		}
		if c == nil {
			delete(copies, path)
			r.result.LeftOut = append(r.result.LeftOut, r.volumeName()+"/"+path)
			continue
		}
		if r.order.ImagesOnly {
			im.NAA, im.Serial = "", ""
		}
		r.copies, r.setup.Images = append(r.copies, c), append(r.setup.Images, im)
		r.result.Images = append(r.result.Images, api.RestoredImage{Image: r.volumeName() + "/" + path,
			Point: c.Point, Size: c.Size, Thick: im.Thick, NAA: im.NAA, Serial: im.Serial})
		if c.Folder() != r.point.Folder {
			r.result.Images[len(r.result.Images)-1].Folder = c.Folder()
		}
	}
	maps.DeleteFunc(r.setup.Forwards, func(path string, _ []records.FormerVolume) bool { return copies[path] == nil })
	maps.DeleteFunc(r.setup.Hooks, func(path string, _ records.Hook) bool { return copies[path] == nil })
	r.setup.BackupExempt = slices.DeleteFunc(r.setup.BackupExempt, func(p string) bool { return copies[p] == nil })
	maps.DeleteFunc(r.setup.Limits, func(path string, _ records.IOLimit) bool {
		return !records.IsFolderPath(path) && copies[path] == nil
	})
	return nil
}

// followMoves changes the copies for the disks that have moved from or to the volume. Images that become new
// disks are restored as the point has them.
func (r *volumeRestore) followMoves(
	ctx context.Context, index *archive.DiskIndex, copies map[string]*archive.Copy, described map[string]setup.Image,
) error {
	if r.order.ImagesOnly {
		return nil
	}
	m, err := r.newMovedDisks(ctx, index)
	if err != nil {
		return err
	}
	if err := m.followOwn(ctx, slices.Sorted(maps.Keys(copies)), copies, described); err != nil {
		return err
	}
	m.addDeparted(ctx, copies, described)
	r.result.Warnings = append(r.result.Warnings, m.warnings...)
	for _, im := range r.result.Elsewhere {
		r.warn("%s is not restored: %s", im.Image, im.Reason)
	}
	return nil
}

// matchImages returns the setup's images by the paths of their copies, which a point that is later than the setup
// may have changed, and the IDs of both. It reports the images without a copy.
func (r *volumeRestore) matchImages(copies map[string]*archive.Copy) (map[string]setup.Image, map[uint64]bool) {
	described, inUse, pathOf := map[string]setup.Image{}, map[uint64]bool{}, map[uint64]string{}
	for path, c := range copies {
		inUse[c.LiveID], pathOf[c.LiveID] = true, path
	}
	delete(pathOf, 0)
	renamed := map[string]bool{} // the old paths and the new
	for _, im := range r.setup.Images {
		inUse[im.ID] = true
		switch path := pathOf[im.ID]; {
		case path != "" && path != im.Path:
			r.warn("%s is restored under its later name %s, and neither name gets a LUN", im.Path, path)
			described[path], renamed[path], renamed[im.Path] = im, true, true
			if h, ok := r.setup.Hooks[im.Path]; ok && copies[im.Path] == nil {
				r.setup.Hooks[path] = h
			}
			if l, ok := r.setup.Limits[im.Path]; ok && copies[im.Path] == nil {
				r.setup.Limits[path] = l
			}
		case renamed[im.Path]: // another has taken its place
		case copies[im.Path] != nil:
			described[im.Path] = im
		case slices.Contains(r.setup.BackupExempt, im.Path):
			r.warn("%s is not restored: it was exempt from backups", im.Path)
		default:
			r.result.LeftOut = append(r.result.LeftOut, r.volumeName()+"/"+im.Path)
		}
	}
	for i := range r.setup.Targets {
		t := &r.setup.Targets[i]
		t.LUNs = slices.DeleteFunc(t.LUNs, func(l setup.LUN) bool { return renamed[l.Path] })
	}
	return described, inUse
}

// avoidDamage reads a copy that is marked as damaged. Unless it proves intact, avoidDamage refuses it, or on
// request returns an earlier copy or nil.
func (r *volumeRestore) avoidDamage(
	ctx context.Context, path string, c *archive.Copy, inUse map[uint64]bool,
) (*archive.Copy, error) {
	cause := r.point.Recheck(ctx, c)
	if cause == nil {
		return c, nil
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if !r.order.SkipDamaged {
		e := damagedCopyError(c, r.order.From, fmt.Errorf("it is known to be damaged, or to lack a file: %w", cause))
		return nil, e.Reworded("%s", e.Message).
			WithHint("%s; --skip-damaged restores the newest good copy of each affected image, if there is one", e.Hint)
	}
	earlier := r.point.EarlierGood(ctx, c, inUse)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if earlier != nil {
		r.warn("%s is damaged in point %s, and is restored from point %s", path, c.Point, earlier.Point)
	}
	return earlier, nil
}

// identify gives im an identity that only the setup of its copy's point has. It returns c, or nil if that is of
// another disk: a copy of another file is from before a revert, or of a deleted image of the name.
func (r *volumeRestore) identify(ctx context.Context, im *setup.Image, c *archive.Copy) (*archive.Copy, error) {
	otherFile := isOtherFile(im, c)
	if !otherFile && (!im.IdentityUnread || r.order.ImagesOnly) {
		return c, nil
	}
	then, err := r.imageAt(ctx, c)
	switch naa := cmp.Or(then.NAA, c.NAA); {
	case err != nil:
		return nil, err
	case !otherFile:
	case im.NAA == "" || naa == "":
		r.warn("%s was reverted or recreated: check that its copy in point %s is the disk that you want",
			im.Path, c.Point)
	case im.NAA != naa:
		r.warn("%s is skipped: its copy in point %s belongs to another disk, naa.%s", im.Path, c.Point, naa)
		return nil, nil
	}
	if im.IdentityUnread {
		im.NAA, im.Serial = then.NAA, then.Serial
	}
	return c, nil
}

func isOtherFile(im *setup.Image, c *archive.Copy) bool {
	return im.ID != 0 && c.LiveID != 0 && im.ID != c.LiveID
}

// imageAt returns what the setup of a copy's own point says of its image, which may be nothing.
func (r *volumeRestore) imageAt(ctx context.Context, c *archive.Copy) (setup.Image, error) {
	if r.earlier[c.Point] == nil {
		d, err := r.readSetup(ctx, c.Point)
		if errors.Is(err, qcow2.ErrDamaged) || api.CodeOf(err) == api.Invalid {
			r.warn("the setup of point %s cannot be read: its images that were not mapped become new disks", c.Point)
			d, err = &setup.Description{}, nil
		}
		if err != nil {
			return setup.Image{}, err
		}
		r.earlier[c.Point] = map[string]setup.Image{}
		for _, im := range d.Images {
			r.earlier[c.Point][im.Path] = im
		}
	}
	return r.earlier[c.Point][c.Path], nil
}
