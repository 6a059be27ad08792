package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/images"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/layout"
)

// withDestination opens a destination for use, whose context ends when the node stops.
func (svc *Service) withDestination(
	ctx context.Context, location, envFile string, timeoutNS int64, use func(context.Context, destination.Store) error,
) error {
	o, err := svc.destinationOptions(location, envFile, timeoutNS)
	if err != nil {
		return err
	}
	return svc.withStore(ctx, o, use)
}

func (svc *Service) withStore(
	ctx context.Context, o destination.Options, use func(context.Context, destination.Store) error,
) error {
	ctx, leave, err := svc.registry.admit(ctx)
	if err != nil {
		return err
	}
	defer leave()
	store, err := destination.Open(ctx, o)
	if err != nil {
		return operation.APIError(err)
	}
	defer store.Close()
	return withShellNote(operation.APIError(use(ctx, store)), o)
}

// RestoreBackup serves POST /v1/backup-points/restore. It needs only the destination, not the volume or the cluster
// that wrote it.
func (svc *Service) RestoreBackup(ctx context.Context, r api.RestoreBackup) (out api.Image, err error) {
	volume, image, err := api.SplitImage(r.Image)
	if err != nil {
		return out, err
	}
	pacer, err := newPacer(r.Bandwidth)
	if err != nil {
		return out, err
	}
	ctx, job := svc.deps.Jobs.Start(ctx, "backup.restore", r.Image, 0)
	defer svc.deps.Jobs.End(job)
	err = svc.withDestination(ctx, r.From, r.EnvFile, r.TimeoutNS, func(ctx context.Context, s destination.Store) error {
		var tried *archive.Copy
		search := &imageSearch{volume: volume, path: image, point: r.Point}
		search.store = s
		search.live, _ = svc.readLiveDisks(ctx) // the destination alone tells the newest copy under an old name
		err := archive.WithCopy(ctx, s, volume, search.chooser(ctx), func(c *archive.Copy) (err error) {
			tried = c
			warnings, refusal := svc.checkPlain(ctx, s, r.From, r.EnvFile, c.Folder())
			if refusal != nil {
				return refusal
			}
			suffix := path.Ext(image)
			name := cmp.Or(r.As, strings.TrimSuffix(search.name, suffix)+"-"+c.Point+suffix)
			if to, at, _ := strings.Cut(name, "/"); name == search.name {
				if err := svc.deps.Images.CheckNotAtStandby(ctx, to, at); err != nil {
					return err
				}
			}
			svc.deps.Jobs.SetTotal(job, c.Size)
			if out, err = svc.importCopy(ctx, c, name, restoreMeter{job, pacer}); err == nil {
				out.RestoredFrom, out.Warnings = originOf(c), slices.Concat(warnings, search.warnings)
				svc.recordRestore(ctx, records.SeverityInfo, c.Folder(), out.Volume,
					fmt.Sprintf("image %s of point %s at %s was restored as %s", r.Image, c.Point, r.From, name),
					fmt.Sprintf("image %s was restored from a backup", name))
			}
			return err
		})
		if tried != nil && errors.Is(err, qcow2.ErrDamaged) {
			return svc.reportDamagedCopy(ctx, r, tried, err)
		}
		return err
	})
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Exists {
		return out, api.Errorf(e.Code, "%s", e.Message).
			WithHint("a restore does not overwrite images: choose another name with --as")
	}
	return out, err
}

// recordRestore logs a restore from a destination's folder into a volume. That volume's tokens read
// its events, so they get only brief if the folder is another volume's.
func (svc *Service) recordRestore(ctx context.Context, severity, folder, volume, whole, brief string) {
	ctx = context.WithoutCancel(ctx) // a client that has gone learns the outcome only here
	event := records.Event{Kind: "backup.restore", Severity: severity, Volume: volume, Text: whole}
	if v, err := svc.deps.Volumes.ByName(volume); err != nil || !strings.HasSuffix(folder, "-"+v.ID) {
		svc.deps.Events.Record(ctx, records.Event{Kind: event.Kind, Severity: severity, Text: whole})
		event.Text = brief
	}
	svc.deps.Events.Record(ctx, event)
}

// reportDamagedCopy logs a restore that has met damage, and returns its error. It raises an alert if a
// run of this cluster can mend the image's newest copy.
func (svc *Service) reportDamagedCopy(ctx context.Context, r api.RestoreBackup, c *archive.Copy, cause error) error {
	failure := damagedCopyError(c, r.From, cause)
	event := records.Event{Kind: "backup.restore", Severity: records.SeverityError, Text: failure.Message}
	if v := svc.deps.Volumes.ByID(c.VolumeID()); v != nil {
		event.Volume = v.Name()
		at := destination.Options{Location: r.From, EnvFile: r.EnvFile}
		svc.deps.PointsSeen(ctx, v.ID, at, c.Points())
		subject := problemSubject(v, at)
		if c.Unmarked != "" {
			subject = fileSubject(subject, c.Unmarked)
		}
		if c.Unmarked != "" || c.NewestIsDamaged() {
			svc.deps.Alerts.Raise(ctx, problemkind.BackupDamaged.Newf(subject, "%s", failure.Message))
		}
	}
	svc.deps.Events.Record(ctx, event)
	return failure
}

func damagedCopyError(c *archive.Copy, from string, cause error) *api.Error {
	failure := api.Errorf(api.Failed, "image %s/%s of point %s at %s cannot be restored: %v",
		c.Volume, c.Path, c.Point, from, cause)
	if good := c.NewestGoodPoint(); good != "" {
		return failure.WithHint("the newest copy without known damage: --point %s", good)
	}
	return failure.WithHint("this destination has no other good copy of it")
}

// importCopy makes an image, which gets its name only after all its files have been verified.
func (svc *Service) importCopy(
	ctx context.Context, c *archive.Copy, name string, meter restoreMeter,
) (out api.Image, _ error) {
	t := api.Transfer{Image: name}
	volume, _, _ := strings.Cut(name, "/")
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		_, err := images.Room(ctx, volume, att.IO, c.Size, "")
		return err
	})
	tight := api.CodeOf(err) == api.Full
	err = svc.liveOrigin(ctx, c, name).use(ctx, func(ctx context.Context, origin restoreOrigin) (err error) {
		if tight { // only then is it worth reading the tables
			data, _ := c.DataBytes(ctx, origin.saved, origin.unit) // the restore reports damage
			t.Data = min(data, c.Size)
		}
		out, err = svc.importAs(ctx, c, t, meter, func(string) error { return nil })
		return err
	})
	return out, err
}

// importAs is importCopy with the options of t. It calls filled with the transfer's ID before the image gets its name.
func (svc *Service) importAs(
	ctx context.Context, c *archive.Copy, t api.Transfer, meter restoreMeter, filled func(id string) error,
) (out api.Image, err error) {
	t.Size = max(1, c.Size)
	err = svc.deps.Transfers.Transfer(ctx, t, func(p api.TransferPoint) error {
		err := svc.sendCopy(ctx, c, p, meter)
		if err == nil {
			err = filled(p.ID)
		}
		if err == nil {
			out, err = svc.deps.Transfers.FinishTransfer(ctx, p.ID)
		}
		return err
	})
	if err != nil || out.Size == c.Size {
		return out, err
	}
	out.Size = c.Size // an import has whole sectors, which a plain file need not have
	return out, svc.deps.Volumes.With(out.Volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		return att.IO.Resize(ctx, out.Path, c.Size, true)
	})
}

// sendCopy writes a copy into the image of an import.
func (svc *Service) sendCopy(ctx context.Context, c *archive.Copy, to api.TransferPoint, meter restoreMeter) error {
	image, err := svc.deps.Transfers.Export(to.ID)
	if err != nil {
		return err
	}
	write := func(ctx context.Context, p []byte, off int64) error { return image.Write(ctx, p, off, false) }
	var done atomic.Int64
	send := func(p []byte, off int64) error {
		if off >= to.Size {
			return nil
		}
		p = p[:min(int64(len(p)), to.Size-off)]
		if err := write(ctx, p, off); err != nil {
			return fmt.Errorf("write image %s: %w", to.Name, err)
		}
		meter.job.Reached(done.Add(int64(len(p))))
		return meter.pacer.Wait(ctx, int64(len(p)))
	}
	overlay := svc.deps.Transfers.Overlay(to.ID)
	if overlay == nil {
		return c.Restore(ctx, send)
	}
	write = overlay.Update
	holes, err := c.RestoreStored(ctx, func(p []byte, off int64) error {
		if bytes.Count(p, []byte{0}) == len(p) { // as in a thick image; they cost neither bandwidth nor space
			return overlay.Clear(ctx, layout.Span(off, off+int64(len(p))))
		}
		return send(p, off)
	})
	if err != nil {
		return err
	}
	return overlay.Clear(ctx, holes)
}
