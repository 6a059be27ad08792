package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// replaceLimit bounds the time without progress in the last step of a replacement, which takes a snapshot.
const replaceLimit = 10 * time.Minute

// ImageReplacement asks for new content for an image that stays the same disk to its hosts.
type ImageReplacement struct {
	Image    string // VOLUME/PATH; it may have been deleted
	Size     int64
	Data     int64  // estimate of the bytes that will be written
	Snapshot string // the name under which the present content is kept
	Force    bool   // although hosts are logged in

	Expected *protocol.ImageID // the file that must have the name, or 0 for none; nil: any

	// These are for a deleted image. Another one stays what it is.
	Thick    bool
	Identity records.DiskID // may be zero
}

// replacingImport is the part of an imageTransfer that only an ImageReplacement has.
type replacingImport struct {
	ImageReplacement
	old     protocol.ImageID // of the image when the copy began; 0 if there was none
	swapped bool
	result  api.ReplacedImage
}

// Replace imports an image beside the present one, and swaps the two atomically once fill has returned
// nil. The identity, mappings, settings and snapshots stay.
func (svc *Service) Replace(
	ctx context.Context, r ImageReplacement, fill func(api.TransferPoint) error,
) (api.ReplacedImage, error) {
	replacing := &replacingImport{ImageReplacement: r}
	size := max(1, r.Size)
	order := api.Transfer{Image: r.Image, Size: size, Data: min(r.Data, size), Thick: r.Thick}
	err := svc.transfer(ctx, order, replacing, func(p api.TransferPoint) error {
		err := fill(p)
		if err == nil {
			replacing.result.Image, err = svc.FinishTransfer(ctx, p.ID)
		}
		return err
	})
	if kept := replacing.result.Snapshot; kept != "" {
		if err := svc.awaitKept(ctx, r.Image, kept); err != nil {
			replacing.result.Warnings = append(replacing.result.Warnings, fmt.Sprintf(
				"the replaced data may not be preserved in snapshot %s; see `lunarctl snapshot list`: %v", kept, err))
		}
	}
	if err != nil && replacing.swapped { // the caller must learn of the snapshot, and not try again
		out := &replacing.result
		out.Image.Volume, out.Image.Path, _ = api.SplitImage(r.Image)
		out.Image.Size, out.Warnings = r.Size, append(out.Warnings,
			"the image was replaced, but its details cannot be read: "+err.Error())
		return *out, nil
	}
	return replacing.result, err
}

// awaitKept waits until the snapshot of a replaced image is finished, since it is the only copy.
func (svc *Service) awaitKept(ctx context.Context, image, snapshot string) error {
	volume, _, _ := api.SplitImage(image) // validated by the transfer
	return svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		ctx, cancel := v.WithProgressLimit(ctx, replaceLimit)
		defer cancel()
		kept := func(s protocol.Snapshot) bool { return s.Name == snapshot }
		if err := att.IO.AwaitSnapshots(ctx, kept); err != nil {
			return err
		}
		all, err := att.IO.SnapshotEntries(ctx)
		if err == nil && !slices.ContainsFunc(all, kept) {
			return api.Errorf(api.NotFound, "it was deleted or discarded")
		}
		return err
	})
}

// checkReplaceable refuses, before any data is copied, what would fail at the end.
func (t *imageTransfer) checkReplaceable(ctx context.Context, att *volumes.Attachment) error {
	if record := t.v.Record(); !record.Abilities().Snapshots {
		return api.Errorf(api.Refused, "volume %s uses %s, which cannot preserve the replaced data",
			record.Name, record.FileSystem).
			WithHint("restore it under another name")
	}
	old, err := t.presentImage(ctx, att)
	if err != nil {
		return err
	}
	if want := t.replacing.Expected; want != nil && *want != old.ID {
		return t.replacing.explain(coordinator.ErrExists)
	}
	if old.Opens > 0 && len(t.svc.deps.Exports.Mappings(t.v.ID, t.path)) == 0 {
		return api.Errorf(api.Busy, "a program has image %s open", t.request.Image).WithHint("stop it first")
	}
	if t.replacing.old = old.ID; old.Size > 0 {
		if t.request.Thick, err = images.IsThick(ctx, att, old); err != nil {
			return err
		}
	}
	return t.checkNoHost(ctx)
}

// presentImage describes the image that is to be replaced. Its ID is 0 if there is none.
func (t *imageTransfer) presentImage(ctx context.Context, att *volumes.Attachment) (protocol.Stat, error) {
	s, err := att.IO.Stat(ctx, t.path)
	if errors.Is(err, coordinator.ErrNotFound) {
		return protocol.Stat{}, nil
	}
	return s, err
}

func (t *imageTransfer) checkNoHost(ctx context.Context) error {
	if t.replacing.Force {
		return nil
	}
	err := t.svc.deps.Targets.CheckNoHost(ctx, t.v.ID, t.path)
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Refused {
		return api.Errorf(e.Code, "image %s may be in use: %s", t.request.Image, e.Message).
			WithForceHint("stop all VMs of that target and log the host out; " +
				"or stop everything that uses this disk on the host, and use --force")
	}
	return err
}

// replace puts the complete temporary image in the place of the present one.
func (t *imageTransfer) replace(ctx context.Context) error {
	ctx, cancel := t.v.WithProgressLimit(ctx, replaceLimit, t.replacing.old)
	defer cancel()
	// An import has whole sectors, which only a mapped image needs.
	if size := t.replacing.Size; size != t.request.Size && len(t.svc.deps.Exports.Mappings(t.v.ID, t.path)) == 0 {
		shrink := func(att *volumes.Attachment) error { return att.IO.Resize(ctx, t.workPath, size, true) }
		if err := t.withAttachment(shrink); err != nil {
			return err
		}
	}
	err := t.checkNoHost(ctx) // one that has come during the copy must not lose its disk for a moment
	if err != nil {
		return err
	}
	t.replacing.result.Warnings, err = t.svc.deps.Targets.Withhold(ctx, t.v.ID, t.path, func() error {
		if err := t.checkNoHost(ctx); err != nil {
			return err
		}
		return t.withAttachment(func(att *volumes.Attachment) error { return t.swap(ctx, att) })
	})
	return err
}

// swap replaces the present content, which the coordinator keeps in a snapshot.
func (t *imageTransfer) swap(ctx context.Context, att *volumes.Attachment) error {
	r := t.replacing
	if r.old == 0 && r.Identity.NAA != "" {
		if err := export.NewSetupAccess(t.svc.deps.Targets).StoreDiskID(ctx, t.v.Name(), t.workPath, r.Identity); err != nil {
			return err
		}
	}
	if err := att.IO.ReplaceImage(ctx, t.workPath, t.path, r.Snapshot, r.old); err != nil {
		return r.explain(err)
	}
	if r.swapped = true; r.old != 0 {
		r.result.Snapshot = r.Snapshot
	}
	return nil
}

// explain tells the coordinator's refusals from the failures that leave the outcome unknown.
func (r *replacingImport) explain(err error) error {
	switch {
	case errors.Is(err, coordinator.ErrInUse):
		return api.Errorf(api.Busy, "image %s was not replaced: a program or a node has it open", r.Image).
			WithHint("stop the programs that use it in /ClusterStorage, and try again")
	case errors.Is(err, coordinator.ErrNotFound), errors.Is(err, coordinator.ErrExists):
		return api.Errorf(api.Refused,
			"image %s was not replaced: it or its copy was deleted, renamed or recreated during the restore", r.Image).
			WithHint("see `lunarctl image list`, and try again")
	case r.old == 0, errors.Is(err, coordinator.ErrNoSpace):
		return err
	}
	return api.Errorf(api.Failed, "image %s may or may not have been replaced: %v", r.Image, err).
		WithHint("try again; if the image was replaced, snapshot %s holds its previous content", r.Snapshot)
}
