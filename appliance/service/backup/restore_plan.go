package backup

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
	"lunar/datapath/protocol"
)

const imagesOnlyHint = "--images-only restores the images as new disks, without the setup"

// plan chooses what is restored, and refuses what would fail. It changes nothing in the cluster.
func (r *volumeRestore) plan(ctx context.Context) (err error) {
	p := r.point
	r.result.Volume, r.result.Folder, r.result.Point, r.result.Taken = r.volumeName(), p.Folder, p.Name, p.Taken
	if len(p.OtherFolders) > 0 {
		r.warn("the point is from folder %s; to restore from %s, specify that folder instead of the volume",
			p.Folder, strings.Join(p.OtherFolders, " or "))
	}
	setupPoint, err := r.loadSetup(ctx)
	if err == nil {
		err = r.chooseCopies(ctx, setupPoint)
	}
	if err != nil {
		return err
	}
	if len(r.result.LeftOut) > 0 && len(p.OtherFolders) > 0 {
		r.warn("another folder may have the missing images: lunarctl backup restore %s/IMAGE", p.OtherFolders[0])
	}
	if r.v, err = r.svc.deps.Volumes.ByName(r.volumeName()); api.CodeOf(err) == api.NotFound {
		return api.Errorf(api.NotFound, "there is no volume %s for the %s of images in point %s",
			r.volumeName(), api.RoundSize(r.mostNeeded()), p.Name).
			WithHint("create it: lunarctl volume add DISK --name %s --format xfs; or specify another volume with --as",
				r.volumeName())
	}
	if err == nil {
		r.planClones()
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

// loadSetup reads the newest setup up to the point, and returns the point that has it, or "". With ImagesOnly it
// still tells which images the volume had.
func (r *volumeRestore) loadSetup(ctx context.Context) (from string, err error) {
	r.setup = &setup.Description{}
	for _, point := range r.point.SetupPoints() {
		d, err := r.readSetup(ctx, point)
		switch damaged := errors.Is(err, qcow2.ErrDamaged); {
		case damaged && r.order.SkipDamaged, r.order.ImagesOnly && (damaged || api.CodeOf(err) == api.Invalid):
			r.warn("the setup of point %s cannot be read: images that only it lists may be missing", point)
			continue
		case damaged:
			return "", api.Errorf(api.Failed, "the setup of point %s cannot be restored: %v", point, err).
				WithHint("--skip-damaged uses the setup of an earlier point, if there is one; or %s", imagesOnlyHint)
		case err != nil:
			return "", err
		case r.order.ImagesOnly:
			r.setup.Images, r.setup.BackupExempt = d.Images, d.BackupExempt
			return point, nil
		case point != r.point.Name:
			r.warn("point %s holds no usable setup: the setup of point %s is used", r.point.Name, point)
		}
		r.setup, r.parts = d, setup.AllButSecrets|setup.Secrets
		return point, nil
	}
	if !r.order.ImagesOnly {
		r.warn("point %s holds no setup: the images are restored thin, as new disks, and without targets", r.point.Name)
	}
	return "", nil
}

// readSetup returns the setup of a point, which is empty if it has none. Damage is qcow2.ErrDamaged.
func (r *volumeRestore) readSetup(ctx context.Context, point string) (*setup.Description, error) {
	data, err := r.point.Setup(ctx, point)
	if err != nil || data == nil {
		return &setup.Description{}, err
	}
	return setup.Decode(data)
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
	var paths []string
	for i := range r.copies {
		paths = append(paths, r.setup.Images[i].Path)
	}
	if err := r.svc.deps.Images.CheckNotAtStandby(ctx, r.v.Name(), paths...); err != nil {
		return err
	}
	err := r.svc.deps.Volumes.With(r.v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		space, err := att.IO.Space(ctx)
		for i := 0; err == nil && i < len(r.copies); i++ {
			out.Images[i].Kept, err = r.isRestored(ctx, att, r.setup.Images[i].Path, r.copies[i])
		}
		files, listErr := att.IO.List(ctx)
		r.alone = !slices.ContainsFunc(files, func(f protocol.Stat) bool {
			restored := func(im setup.Image) bool { return im.Path == f.Path }
			return !images.IsTransfer(f.Path) && !slices.ContainsFunc(r.setup.Images, restored)
		})
		replicas, _ := att.IO.Folder(ctx, path.Clean(protocol.ReplicaFolder))
		r.alone = r.alone && len(replicas) == 0
		out.Free = space.Free
		if !r.alone {
			out.Free = max(0, space.Free-images.Reserve(space.Size))
		}
		return cmp.Or(err, listErr)
	})
	if err != nil {
		return err
	}
	if err := r.estimateSpace(ctx); err != nil {
		return err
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
	parts := r.parts
	if r.order.Reuse {
		parts |= setup.ReuseNumbers
	}
	plan, err := r.svc.deps.Setups.Plan(ctx, r.v.ID, r.setup, parts)
	if e, ok := errors.AsType[*api.Error](err); ok && (e.Code == api.Exists || e.Code == api.Refused) {
		return nil, e.Reworded("%s", e.Message).WithHint("%s; or %s", e.Hint, imagesOnlyHint)
	}
	if err == nil {
		r.result.Targets, r.result.AutoGrow, r.result.Waiting = plan.Targets, plan.AutoGrow, plan.Waiting
	}
	return plan, err
}
