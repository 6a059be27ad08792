package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Jobs    *operation.JobList
	Changes *operation.ChangeLock
	Events  *events.Recorder
	Volumes *volumes.Table
	Exports *export.Table

	Settings  *SettingsStore
	Followers *Followers

	LatestMove MoveFunc
	Replicas   *records.ReplicaStore
	CheckPlace PlaceCheck
}

// Service answers the API's calls about images.
type Service struct {
	deps Deps

	recovered Findings[protocol.RecoveredImage]
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d}
}

func (svc *Service) imageOf(v *volumes.Volume, s protocol.Stat) api.Image {
	r := v.Record()
	return api.Image{
		Volume: r.Name, Path: s.Path, Size: s.Size, Allocated: s.Used, Unreadable: s.Unreadable(),
		Modified: time.Unix(s.ModTime, 0).UTC(), Mapped: svc.deps.Exports.Mappings(r.ID, s.Path),
		BackupExempt: r.ImageSettings(s.Path).BackupExempt, Extents: s.Extents, Crowded: s.Crowded(),
		Limit: limitInEffect(&r, s.Path),
	}
}

// Images serves GET /v1/images. The listing of all volumes skips those that are off line.
func (svc *Service) Images(ctx context.Context, volume string) ([]api.Image, error) {
	return volumes.Collect(ctx, svc.deps.Volumes, volume, svc.OnVolume)
}

// OnVolume lists the images of one volume, sorted by path.
func (svc *Service) OnVolume(ctx context.Context, volume string) ([]api.Image, error) {
	out := []api.Image{}
	err := svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		stats, err := att.IO.List(ctx)
		for _, s := range stats {
			if !IsReserved(s.Path) {
				out = append(out, svc.imageOf(v, s))
			}
		}
		return err
	})
	slices.SortFunc(out, func(a, b api.Image) int { return cmp.Compare(a.Path, b.Path) })
	return out, err
}

// Image serves GET /v1/images/{volume}/{path}.
func (svc *Service) Image(ctx context.Context, volume, path string) (out api.Image, err error) {
	err = svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		s, err := svc.stat(ctx, v, att, path)
		out = svc.imageOf(v, s)
		return err
	})
	return out, err
}

// CreateImage serves POST /v1/images.
func (svc *Service) CreateImage(ctx context.Context, r api.CreateImage) (api.Image, error) {
	volume, path, err := api.SplitImage(r.Image)
	if err != nil {
		return api.Image{}, err
	}
	if err := errors.Join(checkSize(&r), checkNotReserved(volume, path)); err != nil {
		return api.Image{}, operation.APIError(err)
	}
	build := func(_ *volumes.Volume, att *volumes.Attachment) error {
		ctx, job := svc.deps.Jobs.Start(ctx, "image.create", r.Image, r.Size)
		defer svc.deps.Jobs.End(job)
		err := att.IO.Create(ctx, path, protocol.CreateOptions{Size: r.Size, Thick: r.Thick, Eager: r.Thick, Progress: job.SetDone})
		if err == nil {
			MarkNew(ctx, att, path, r.Thick)
		}
		return ExplainTooLarge(r.Image, r.Size, err)
	}
	if r.From != "" {
		from, source, err := api.SplitImage(r.From)
		if err != nil {
			return api.Image{}, err
		}
		if from != volume {
			return api.Image{}, api.Errorf(api.Invalid, "a clone shares its blocks with %s: it has to be on volume %s too", r.From, from).
				WithHint("%s", svc.copyHint(ctx, from, source, r.Image))
		}
		build = func(_ *volumes.Volume, att *volumes.Attachment) error {
			err := att.Clone(ctx, source, path, r.Unverified)
			if err == nil && !r.Thick {
				markClone(ctx, att, source, path)
			}
			return err
		}
	}
	if strings.HasPrefix(r.From, r.Image+"@") { // the image is recovered from its snapshot
		err = svc.CheckNotAtStandby(ctx, volume, path)
	} else {
		err = svc.CheckBlocksNoFailover(ctx, volume, path)
	}
	if err != nil {
		return api.Image{}, err
	}
	err = svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		if err := svc.checkNotRecovered(ctx, v, att, path); api.CodeOf(err) == api.Busy {
			return err
		}
		return build(v, att)
	})
	if err != nil {
		return api.Image{}, err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.create", Volume: volume,
		Text: fmt.Sprintf("image %s was created", r.Image)})
	return svc.Image(ctx, volume, path)
}

// ChangeImage serves PATCH /v1/images/{volume}/{path}.
func (svc *Service) ChangeImage(ctx context.Context, volume, path string, r api.ChangeImage) (api.Image, error) {
	switch {
	case r.BackupExempt != nil && (r.Name != "" || r.Size != 0):
		return api.Image{}, api.Errorf(api.Invalid,
			"a backup exemption cannot be changed together with the name or size")
	case r.BackupExempt != nil:
		return svc.exemptImage(ctx, volume, path, *r.BackupExempt)
	case (r.Name == "") == (r.Size == 0):
		return api.Image{}, api.Errorf(api.Invalid, "specify either a new name or a new size")
	case r.Name != "":
		return svc.renameImage(ctx, volume, path, r.Name)
	}
	if r.GrowOnly {
		if now, err := svc.Image(ctx, volume, path); err != nil || now.Size >= r.Size {
			return now, err
		}
	}
	return svc.resizeImage(ctx, volume, path, r)
}

// ExplainTooLarge turns EFBIG into an API error with a hint. It returns other errors unchanged.
func ExplainTooLarge(image string, size int64, err error) error {
	if !errors.Is(err, unix.EFBIG) {
		return err
	}
	return api.Errorf(api.Invalid, "image %s: the volume's file system does not support files of %s",
		image, api.FormatSize(size)).
		WithHint("ext4 limits files to 16TiB; a volume with XFS (volume add --format xfs) holds larger images")
}

func (svc *Service) resizeImage(ctx context.Context, volume, path string, r api.ChangeImage) (api.Image, error) {
	var before int64
	err := svc.WithImage(ctx, volume, path, func(_ *volumes.Volume, att *volumes.Attachment) error {
		s, err := att.IO.Stat(ctx, path)
		if err != nil {
			return err
		}
		before = s.Size
		// The limit comes first, since rounding a size beyond it is no cure.
		if err := att.CheckWholeSectors(volume+"/"+path, min(r.Size, layout.MaxSize)); err != nil {
			return err
		}
		err = att.IO.Resize(ctx, path, r.Size, r.Force)
		if err != nil && r.Size < before {
			now, statErr := att.IO.Stat(ctx, path)
			return explainFailedShrink(err, before, now, statErr)
		}
		return ExplainTooLarge(volume+"/"+path, r.Size, err)
	})
	if err != nil {
		return api.Image{}, err
	}
	svc.deps.Exports.CapacityChanged(volume, path)
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.resize", Volume: volume,
		Text: fmt.Sprintf("image %s/%s was resized from %s to %s", volume, path, api.FormatSize(before), api.FormatSize(r.Size))})
	return svc.Image(ctx, volume, path)
}

// explainFailedShrink adds to err what a shrink, which runs in steps, has left of an image of before bytes.
// now and statErr are from a look at the image afterwards.
func explainFailedShrink(err error, before int64, now protocol.Stat, statErr error) error {
	switch {
	case statErr != nil:
		return fmt.Errorf("%w; the image may be partially truncated: see `lunarctl image show IMAGE`", err)
	case now.Size < before:
		return fmt.Errorf("%w; the image was truncated to %s: repeat the command", err, api.FormatSize(now.Size))
	}
	return err
}

func (svc *Service) renameImage(ctx context.Context, volume, path, name string) (api.Image, error) {
	toVolume, to, err := api.SplitImage(name)
	if err != nil {
		return api.Image{}, err
	}
	if err := checkNotReserved(toVolume, to); err != nil {
		return api.Image{}, err
	}
	if toVolume != volume {
		return api.Image{}, api.Errorf(api.Invalid, "renaming cannot move an image from volume %s to %s",
			volume, toVolume).
			WithHint("lunarctl image move %s %s", terminal.ShellWord(volume+"/"+path), terminal.ShellWord(name))
	}
	if err := svc.CheckBlocksNoFailover(ctx, volume, to); err != nil {
		return api.Image{}, err
	}
	if filesystem.IsRecovered(path) {
		return svc.recoverAs(ctx, volume, path, to)
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.Image{}, err
	}
	defer end()
	err = svc.WithImage(ctx, volume, path, func(v *volumes.Volume, att *volumes.Attachment) error {
		return svc.renameUnmapped(ctx, v, att, path, Rename{Volume: v, From: path, To: to})
	})
	if err != nil {
		return api.Image{}, err
	}
	svc.deps.Events.Record(ctx, records.Event{
		Kind: "image.rename", Volume: volume,
		Text: fmt.Sprintf("image %s/%s is now %s", volume, path, name),
	})
	return svc.Image(ctx, volume, to)
}

// renameUnmapped renames the file at path, which the cluster knows as r.From. The caller holds the change lock.
func (svc *Service) renameUnmapped(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment, path string, r Rename,
) error {
	if err := cmp.Or(svc.deps.Exports.CheckNotMapped(v, r.From),
		svc.deps.Exports.CheckNoSnapshotMapped(v, r.From)); err != nil {
		return err
	}
	if err := att.IO.Rename(ctx, path, r.To); err != nil {
		return err
	}
	svc.deps.Followers.Renamed(ctx, r)
	return nil
}

// copyHint returns a hint with the command that copies an image to another volume.
func (svc *Service) copyHint(ctx context.Context, volume, path, to string) string {
	size := "SIZE"
	if i, err := svc.Image(ctx, volume, path); err == nil {
		size = fmt.Sprint(i.Size)
	}
	return fmt.Sprintf("to copy it: lunarctl image export %s - | lunarctl image import - %s --size %s",
		terminal.ShellWord(volume+"/"+path), terminal.ShellWord(to), size)
}

// DeleteImage serves DELETE /v1/images/{volume}/{path}.
func (svc *Service) DeleteImage(ctx context.Context, volume, path string, force bool) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	err = svc.WithImage(ctx, volume, path, func(v *volumes.Volume, att *volumes.Attachment) error {
		s, err := svc.stat(ctx, v, att, path)
		if err != nil {
			return err
		}
		if err := svc.deps.Exports.CheckNotMapped(v, path); err != nil {
			return err
		}
		if s.Used > 0 && !force {
			return api.Errorf(api.Refused, "image %s/%s holds %s of data", volume, path, api.FormatSize(s.Used)).
				WithForceHint("--force deletes it anyway, and that data is lost")
		}
		if err := att.IO.Delete(ctx, path); err != nil {
			return err
		}
		svc.deps.Settings.Deleted(ctx, v, path)
		return nil
	})
	if err != nil {
		return err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.delete", Volume: volume, Text: fmt.Sprintf("image %s/%s was deleted", volume, path)})
	return nil
}

// checkSize refuses an empty image, which no LUN could map.
func checkSize(r *api.CreateImage) error {
	if r.From == "" && r.Size <= 0 {
		return api.Errorf(api.Invalid, "image %s: bad size: %d: an image must have at least 512 bytes", r.Image, r.Size)
	}
	return nil
}
