package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/transfer"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/pace"
)

// volumeRestore is one restore of a volume.
type volumeRestore struct {
	svc   *Service
	order api.RestoreVolume
	point *archive.VolumePoint
	store destination.Store
	job   *operation.Job

	v        *volumes.Volume
	pacer    *pace.Pacer
	parts    setup.Parts
	setup    *setup.Description // with just the images that are restored
	copies   []*archive.Copy    // of setup.Images, and of result.Images
	origins  []restoreOrigin    // likewise
	sequence []int              // of their indexes: origins come first
	result   api.VolumeRestore
	alone    bool // the volume has no other images, and so needs no reserve

	earlier map[string]map[string]setup.Image // by point and path, of the setups that were read for an identity
}

// RestoreVolume serves POST /v1/backup-points/restore-volume. Like RestoreBackup, it needs only the destination.
func (svc *Service) RestoreVolume(ctx context.Context, order api.RestoreVolume) (out api.VolumeRestore, err error) {
	if order.Volume == "" || strings.Contains(order.Volume+order.As, "/") {
		return out, api.Errorf(api.Invalid, "a volume restore requires volume names as its source and destination").
			WithHint("to restore one image, specify VOLUME/PATH for both")
	}
	pacer, err := newPacer(order.Bandwidth)
	if err != nil {
		return out, err
	}
	ctx, job := svc.deps.Jobs.Start(ctx, "backup.restore", order.Volume, 0)
	defer svc.deps.Jobs.End(job)
	var ownID string
	if v, err := svc.deps.Volumes.ByName(order.Volume); err == nil {
		ownID = v.ID
	}
	err = svc.withDestination(ctx, order.From, order.EnvFile, order.TimeoutNS,
		func(ctx context.Context, s destination.Store) error {
			restore := func(p *archive.VolumePoint) error {
				warnings, refusal := svc.checkPlain(ctx, s, order.From, order.EnvFile, p.Folder)
				if refusal != nil {
					return refusal
				}
				p.KeepMarks = order.DryRun
				r := &volumeRestore{svc: svc, order: order, point: p, store: s, job: job, pacer: pacer}
				r.result.Warnings = warnings
				err := r.plan(ctx)
				if err == nil && !order.DryRun {
					err = r.run(ctx)
				}
				out = r.result
				return err
			}
			return archive.WithVolumePoint(ctx, s, order.Volume, ownID, order.Point, restore)
		})
	return out, err
}

func (r *volumeRestore) run(ctx context.Context) error {
	err := r.restoreAll(ctx)
	text := fmt.Sprintf("volume %s was restored from point %s at %s: %s, %s",
		r.v.Name(), r.point.Name, r.order.From,
		words.Count(len(r.copies), "image"), words.Count(len(r.result.Targets), "target"))
	brief := "volume " + r.v.Name() + " was restored from a backup"
	severity := records.SeverityInfo
	if err != nil {
		severity = records.SeverityError
		brief = "the restore of volume " + r.v.Name() + " has failed"
		text = fmt.Sprintf("the restore of volume %s from point %s at %s has failed: %v",
			r.v.Name(), r.point.Name, r.order.From, err)
	}
	r.svc.recordRestore(ctx, severity, r.point.Folder, r.v.Name(), text, brief)
	if e, ok := errors.AsType[*api.Error](operation.APIError(err)); ok {
		return e.Reworded("%s", e.Message).WithHint("%s", strings.TrimPrefix(
			e.Hint+"; completed images are kept; repeat the command to restore the rest", "; "))
	}
	return err
}

func (r *volumeRestore) restoreAll(ctx context.Context) error {
	for _, i := range r.sequence {
		if err := r.read(ctx, r.copies[i], func() error { return r.restoreImage(ctx, i) }); err != nil {
			return err
		}
	}
	plan, err := r.planSetup(ctx) // the cluster may have changed in these hours
	if err == nil {
		err = r.svc.deps.Setups.Apply(ctx, plan)
	}
	if err != nil {
		return err
	}
	r.result.Warnings = append(r.result.Warnings, plan.Warnings...)
	for _, im := range r.setup.Images {
		if err := r.mark(ctx, im.Path, ""); err != nil { // all is restored, so this is no failure
			r.warn("%s still counts as part of an interrupted restore: %v", im.Path, err)
		}
	}
	return nil
}

// read calls use, and reports the damage that it meets in c.
func (r *volumeRestore) read(ctx context.Context, c *archive.Copy, use func() error) error {
	err := r.point.Read(ctx, c, use)
	if errors.Is(err, qcow2.ErrDamaged) {
		about := api.RestoreBackup{From: r.order.From, EnvFile: r.order.EnvFile}
		return r.svc.reportDamagedCopy(ctx, about, c, err)
	}
	return err
}

func (r *volumeRestore) restoreImage(ctx context.Context, i int) error {
	c, im := r.copies[i], &r.result.Images[i]
	if im.Kept {
		return nil
	}
	r.svc.deps.Jobs.SetTotal(r.job, c.Size)
	if r.alone {
		ctx = transfer.WithoutReserve(ctx)
	}
	meter := restoreMeter{r.job, r.pacer}
	return r.origins[i].use(ctx, func(ctx context.Context, _ restoreOrigin) error {
		_, err := r.svc.importAs(ctx, c, api.Transfer{Image: im.Image, Thick: im.Thick}, meter, func(id string) error {
			return r.mark(ctx, images.TransferPath(r.svc.deps.Node, id), r.point.Name+" "+c.File)
		})
		return err
	})
}

// mark sets images.RestoredAttribute, or removes it if text is empty.
func (r *volumeRestore) mark(ctx context.Context, path, text string) error {
	return r.svc.deps.Volumes.With(r.v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		f, err := att.IO.File(ctx, path)
		if err != nil {
			return err
		}
		change := protocol.AttributeChange{Name: images.RestoredAttribute, Remove: text == ""}
		if text != "" {
			change.Value = []byte(coordinator.DiskPrefix(f.ID) + text)
		}
		return att.IO.ChangeAttribute(ctx, path, f.ID, change)
	})
}

// isRestored reports whether an interrupted restore has made the image at path of that copy. It refuses
// anything else of that name.
func (r *volumeRestore) isRestored(
	ctx context.Context, att *volumes.Attachment, path string, c *archive.Copy,
) (bool, error) {
	f, err := att.IO.File(ctx, path)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("image %s/%s: %w", r.v.Name(), path, err)
	}
	value, err := att.IO.Attribute(ctx, path, images.RestoredAttribute)
	if err != nil && !errors.Is(err, unix.ENODATA) {
		return false, err
	}
	mark, own := strings.CutPrefix(string(value), coordinator.DiskPrefix(f.ID))
	point, file, _ := strings.Cut(mark, " ")
	if own && file == c.File && (f.Size == c.Size || f.Size == setup.PaddedSize(att, c.Size)) {
		return true, nil
	}
	hint := "a restore does not overwrite images: rename or delete the image, or choose another volume with --as"
	if own && point != r.point.Name {
		hint = "an interrupted restore created it: resume the restore with --point " + point + ", or delete the image"
	}
	return false, api.Errorf(api.Exists, "image %s/%s already exists", r.v.Name(), path).WithHint("%s", hint)
}

func (r *volumeRestore) warn(format string, args ...any) {
	r.result.Warnings = append(r.result.Warnings, fmt.Sprintf(format, args...))
}

func (r *volumeRestore) volumeName() string { return cmp.Or(r.order.As, r.point.Volume) }
