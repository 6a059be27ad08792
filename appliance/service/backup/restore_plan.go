package backup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/setup"
)

const imagesOnlyHint = "--images-only restores the images as new disks, without the setup"

// plan chooses what is restored, and refuses what would fail. It changes nothing in the cluster.
func (r *volumeRestore) plan(ctx context.Context) (err error) {
	p := r.point
	r.result = api.VolumeRestore{Volume: r.volumeName(), Folder: p.Folder, Point: p.Name, Taken: p.Taken}
	if len(p.OtherFolders) > 0 {
		r.warn("the point is from folder %s; for one from %s, write that in place of the volume",
			p.Folder, strings.Join(p.OtherFolders, " or "))
	}
	setupPoint, err := r.loadSetup(ctx)
	if err == nil {
		err = r.chooseCopies(ctx, setupPoint)
	}
	if err != nil {
		return err
	}
	if r.v, err = r.svc.volumes.ByName(r.volumeName()); api.CodeOf(err) == api.NotFound {
		return api.Errorf(api.NotFound, "there is no volume %s for the %s of images in point %s",
			r.volumeName(), api.RoundSize(r.mostNeeded()), p.Name).
			WithHint("make it: lunarctl volume add DISK --name %s --format xfs; or name another with --as",
				r.volumeName())
	}
	if err == nil {
		err = r.checkVolume(ctx)
	}
	if err != nil {
		return err
	}
	plan, err := r.planSetup(ctx)
	if err == nil && r.order.DryRun {
		r.result.Warnings = append(r.result.Warnings, plan.Warnings...)
	}
	return err
}

// loadSetup reads the newest setup up to the point, and returns the point that has it, or "".
func (r *volumeRestore) loadSetup(ctx context.Context) (from string, err error) {
	r.setup = &setup.Description{}
	if r.order.ImagesOnly {
		from = r.point.SetupPoint() // it still tells which images the volume had, if it can be read
		if d, err := r.readSetup(ctx, from); err == nil && d != nil {
			r.setup.BackupExempt = d.BackupExempt
			for _, im := range d.Images {
				r.setup.Images = append(r.setup.Images, setup.Image{Path: im.Path, ID: im.ID, Thick: im.Thick})
			}
			return from, nil
		}
		return "", nil
	}
	switch from = r.point.SetupPoint(); from {
	case "":
		r.warn("point %s holds no setup: the images come back thin, as new disks, and without targets", r.point.Name)
		return "", nil
	case r.point.Name:
	default:
		r.warn("point %s holds no setup: that of point %s is used", r.point.Name, from)
	}
	r.parts = setup.AllButSecrets | setup.Secrets
	r.setup, err = r.readSetup(ctx, from)
	return from, err
}

// readSetup returns the setup of a point, or nil if it has none.
func (r *volumeRestore) readSetup(ctx context.Context, point string) (*setup.Description, error) {
	if point == "" {
		return nil, nil
	}
	data, err := r.point.Setup(ctx, point)
	if errors.Is(err, qcow2.ErrDamaged) {
		hint := imagesOnlyHint
		if previous := r.point.Previous(point); previous != "" {
			hint = "try --point " + previous + "; or " + hint
		}
		return nil, api.Errorf(api.Failed, "the setup of point %s cannot be restored: %v", point, err).
			WithHint("%s", hint)
	}
	if err != nil || data == nil {
		return nil, err
	}
	return setup.Decode(data)
}

// chooseCopies finds a copy of each image, and takes those without one out of the setup.
func (r *volumeRestore) chooseCopies(ctx context.Context, setupPoint string) error {
	var listed []archive.Image
	described := map[string]setup.Image{}
	for _, im := range r.setup.Images {
		listed, described[im.Path] = append(listed, archive.Image{Path: im.Path, LiveID: im.ID}), im
	}
	copies, err := r.point.Copies(listed, setupPoint)
	if err != nil {
		return err
	}
	for _, im := range listed {
		switch {
		case copies[im.Path] != nil:
		case slices.Contains(r.setup.BackupExempt, im.Path):
			r.warn("%s is not restored: it was exempt from backups", im.Path)
		default:
			r.result.LeftOut = append(r.result.LeftOut, r.volumeName()+"/"+im.Path)
		}
	}
	if err := r.avoidDamage(copies); err != nil {
		return err
	}
	maps.DeleteFunc(r.setup.Hooks, func(path string, _ records.Hook) bool { return copies[path] == nil })
	r.setup.BackupExempt = slices.DeleteFunc(r.setup.BackupExempt, func(p string) bool { return copies[p] == nil })
	r.setup.Images = nil
	earlier := map[string]*setup.Description{}
	for _, path := range slices.Sorted(maps.Keys(copies)) {
		c, im := copies[path], described[path]
		if im.Path = path; im.IdentityUnread {
			if im.NAA, im.Serial, err = r.identityAt(ctx, c, earlier); err != nil {
				return err
			}
		}
		r.copies, r.setup.Images = append(r.copies, c), append(r.setup.Images, im)
		r.result.Images = append(r.result.Images, api.RestoredImage{Image: r.volumeName() + "/" + path,
			Point: c.Point, Size: c.Size, Thick: im.Thick, NAA: im.NAA, Serial: im.Serial})
	}
	return nil
}

// avoidDamage refuses a copy that is known to be damaged, or on request takes an earlier one or none.
func (r *volumeRestore) avoidDamage(copies map[string]*archive.Copy) error {
	for _, path := range slices.Sorted(maps.Keys(copies)) {
		c := copies[path]
		if !r.point.Damaged(c) {
			continue
		}
		if !r.order.SkipDamaged {
			e := damagedCopyError(c, r.order.From, errors.New("it is known to be damaged, or to lack a file"))
			return api.Errorf(e.Code, "%s", e.Message).
				WithHint("%s; --skip-damaged takes the newest good copy of each such image, if it has one", e.Hint)
		}
		if copies[path] = r.point.EarlierGood(c); copies[path] != nil {
			r.warn("%s is damaged in point %s, and comes from point %s", path, c.Point, copies[path].Point)
			continue
		}
		delete(copies, path)
		r.result.LeftOut = append(r.result.LeftOut, r.volumeName()+"/"+path)
	}
	return nil
}

// identityAt returns the identity that an image has in the setup of its copy's own point.
func (r *volumeRestore) identityAt(
	ctx context.Context, c *archive.Copy, read map[string]*setup.Description,
) (naa, serial string, err error) {
	d, known := read[c.Point]
	if !known {
		d, err = r.readSetup(ctx, c.Point)
		read[c.Point] = d
	}
	if d != nil {
		if i := slices.IndexFunc(d.Images, func(im setup.Image) bool { return im.Path == c.Path }); i >= 0 {
			return d.Images[i].NAA, d.Images[i].Serial, nil
		}
	}
	return "", "", err
}

func (r *volumeRestore) mostNeeded() (bytes int64) {
	for _, im := range r.result.Images {
		if !im.Kept {
			bytes += im.Size
		}
	}
	return bytes
}

// checkVolume refuses a volume on which a name is taken, or that is too small.
func (r *volumeRestore) checkVolume(ctx context.Context) error {
	out := &r.result
	err := r.svc.volumes.With(r.v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		space, err := att.IO.Space(ctx)
		for i := 0; err == nil && i < len(r.copies); i++ {
			out.Images[i].Kept, err = r.isRestored(ctx, att, r.setup.Images[i].Path, r.copies[i])
		}
		out.Free = space.Free
		return err
	})
	if err != nil {
		return err
	}
	// Tables are read only until it is clear that all fits: with restic, each file takes a second.
	out.Needed = r.mostNeeded()
	for i, c := range r.copies {
		if im := &out.Images[i]; out.Needed <= out.Free || im.Kept || im.Thick {
			continue
		}
		var data int64
		if err := r.read(ctx, c, func() (err error) { data, err = c.DataBytes(ctx); return err }); err != nil {
			return err
		}
		out.Needed -= max(0, c.Size-data)
	}
	if out.Needed > out.Free {
		return api.Errorf(api.Full, "the images of point %s need %s, and volume %s has %s free",
			out.Point, api.RoundSize(out.Needed), r.v.Name(), api.RoundSize(out.Free)).
			WithHint("enlarge its LUN and run `lunarctl volume grow %s`, or choose another volume with --as", r.v.Name())
	}
	return nil
}

// planSetup checks the setup against the cluster as it is now, and puts the outcome into the result.
func (r *volumeRestore) planSetup(ctx context.Context) (*setup.Plan, error) {
	plan, err := r.svc.setups.Plan(ctx, r.v.ID, r.setup, r.parts)
	if e, ok := errors.AsType[*api.Error](err); ok && (e.Code == api.Exists || e.Code == api.Refused) {
		return nil, api.Errorf(e.Code, "%s", e.Message).WithHint("%s; or %s", e.Hint, imagesOnlyHint)
	}
	if err == nil {
		r.result.Targets, r.result.AutoGrow, r.result.Waiting = plan.Targets, plan.AutoGrow, plan.Waiting
	}
	return plan, err
}
