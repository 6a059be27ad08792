package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/transfer"
	"lunar/datapath/protocol"
)

// replacedSnapshot is the time layout that names the snapshot of what a restore in place replaces.
const replacedSnapshot = "before-restore-20060102-150405.000"

// RestoreInPlace serves POST /v1/backup-points/restore-in-place.
func (svc *Service) RestoreInPlace(ctx context.Context, r api.RestoreInPlace) (out api.ReplacedImage, err error) {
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
	search := &imageSearch{volume: volume, path: image, point: r.Point}
	if search.live, err = svc.readLiveDisks(ctx); err != nil {
		return out, err
	}
	var tried *archive.Copy
	var swapErr error
	restore := func(ctx context.Context, c *archive.Copy) error {
		// WithCopy repeats a failed call if a run has changed the destination meanwhile.
		if swapErr != nil {
			return swapErr // the image may have been replaced
		}
		if tried != nil && tried.Point != c.Point { // a new one holds what the user wants to be rid of
			return api.Errorf(api.Busy, "image %s was not replaced: a backup has changed the destination while "+
				"point %s was read", r.Image, tried.Point).WithHint("try again, with --point")
		}
		tried = c
		svc.deps.Jobs.SetTotal(job, c.Size)
		order, warnings, err := svc.planReplacement(ctx, c, &r, search)
		if err != nil {
			return err
		}
		var filled bool
		out, filled, err = svc.replaceBy(ctx, c, order, restoreMeter{job, pacer})
		if out.Warnings = append(warnings, out.Warnings...); filled {
			swapErr = err
		}
		return err
	}
	err = svc.withDestination(ctx, r.From, r.EnvFile, r.TimeoutNS, func(ctx context.Context, s destination.Store) error {
		search.store = s
		err := archive.WithCopy(ctx, s, volume, search.chooser(ctx), func(c *archive.Copy) error {
			warnings, refusal := svc.checkPlain(ctx, s, r.From, r.EnvFile, c.Folder())
			if refusal != nil {
				return refusal
			}
			err := restore(ctx, c)
			out.Warnings = slices.Concat(warnings, search.warnings, out.Warnings)
			return err
		})
		if tried != nil && errors.Is(err, qcow2.ErrDamaged) {
			return svc.reportDamagedCopy(ctx, r.RestoreBackup, tried, err)
		}
		return err
	})
	if err != nil {
		return api.ReplacedImage{}, err
	}
	out.Point = tried.Point
	svc.recordReplacement(ctx, tried, r.From, &out)
	return out, nil
}

// replaceBy carries out a replacement. filled says that the swap was attempted.
func (svc *Service) replaceBy(
	ctx context.Context, c *archive.Copy, order transfer.ImageReplacement, meter restoreMeter,
) (out api.ReplacedImage, filled bool, err error) {
	err = svc.liveOrigin(ctx, c, order.Image).use(ctx, func(ctx context.Context, origin restoreOrigin) (err error) {
		if order.Data, err = c.DataBytes(ctx, origin.saved, origin.unit); err != nil {
			return err
		}
		out, err = svc.deps.Transfers.Replace(ctx, order, func(p api.TransferPoint) error {
			err := svc.sendCopy(ctx, c, p, meter)
			filled = err == nil
			return err
		})
		return err
	})
	return out, filled, err
}

func (svc *Service) recordReplacement(ctx context.Context, c *archive.Copy, from string, out *api.ReplacedImage) {
	done, kept := "image "+out.Image.Name()+" was restored in place from ", ""
	if out.Snapshot != "" {
		kept = "; snapshot " + out.Snapshot + " preserves its previous contents"
	}
	source := fmt.Sprintf("%s of point %s at %s", nameOf(c), out.Point, from)
	svc.recordRestore(ctx, records.SeverityInfo, c.Folder(), out.Image.Volume,
		done+source+kept, done+"a backup"+kept)
}

// planReplacement says how a copy is to replace an image. A deleted one is made as the point describes it.
func (svc *Service) planReplacement(
	ctx context.Context, c *archive.Copy, r *api.RestoreInPlace, search *imageSearch,
) (order transfer.ImageReplacement, warnings []string, err error) {
	order = transfer.ImageReplacement{Image: r.As, Size: c.Size, Force: r.Force,
		Snapshot: time.Now().UTC().Format(replacedSnapshot)}
	if r.As == "" {
		if err := svc.locate(ctx, c, search, &order); err != nil {
			return order, nil, err
		}
	}
	volume, path, err := api.SplitImage(order.Image)
	if err != nil {
		return order, nil, err
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err == nil {
		err = svc.checkNotMoving(ctx, order.Image, records.ImagePlace{VolumeID: v.ID, Path: path})
	}
	if err != nil {
		return order, nil, err
	}
	if _, err = svc.deps.Images.Image(ctx, volume, path); api.CodeOf(err) != api.NotFound {
		return order, nil, err
	}
	if err := svc.deps.Images.CheckNotAtStandby(ctx, volume, path); err != nil {
		return order, nil, err
	}
	saved, unknown := savedImageOf(ctx, c)
	if order.Thick = saved.Thick; r.As != "" { // the saved image may well exist
		return order, nil, nil
	}
	saved.Path = path
	if unknown == nil {
		_, unknown = svc.deps.Setups.Plan(ctx, v.ID, &setup.Description{Images: []setup.Image{saved}}, setup.Disks)
	}
	if unknown != nil {
		return order, []string{fmt.Sprintf("the identity of %s is not restored from point %s: %v",
			order.Image, c.Point, unknown)}, nil
	}
	order.Identity = records.DiskID{NAA: saved.NAA, Serial: saved.Serial}
	return order, nil, nil
}

// savedImageOf returns what the setup of a copy's point says about its image.
func savedImageOf(ctx context.Context, c *archive.Copy) (setup.Image, error) {
	data, err := c.Setup(ctx)
	if err != nil || data == nil {
		return setup.Image{}, cmp.Or(err, errors.New("it holds no setup"))
	}
	d, err := setup.Decode(data)
	if err != nil {
		return setup.Image{}, err
	}
	i := slices.IndexFunc(d.Images, func(im setup.Image) bool { return im.Path == c.Path })
	if i < 0 {
		return setup.Image{}, errors.New("its setup lacks the image")
	}
	return d.Images[i], nil
}

// locate sets the image that a copy replaces: its disk, wherever that is now, or else the image of the name that
// was asked for. If the name and the disk are two images, it refuses to choose. Within a volume, a point and Force
// together confirm the name.
func (svc *Service) locate(
	ctx context.Context, c *archive.Copy, s *imageSearch, order *transfer.ImageReplacement,
) error {
	now, present := s.live.find(c, s.disk.NAA, s.name), s.live.byName[s.name]
	confirm := terminal.ShellWord(s.name)
	volume, _, _ := strings.Cut(s.name, "/")
	nameTaken := len(now) == 1 && present != nil && present != now[0]
	order.Image = s.name
	switch {
	case len(now) > 1:
		for _, d := range now { // a move has both of its files for a moment
			at := records.ImagePlace{VolumeID: d.VolumeID, Path: d.Path}
			if err := svc.checkNotMoving(ctx, d.Name(), at); err != nil {
				return err
			}
		}
		return api.Errorf(api.Refused, "both %s and %s have the identity of %s", now[0].Name(), now[1].Name(), s.name).
			WithHint("specify the image to replace with --as")
	case nameTaken && s.point != "" && order.Force && isOnVolumeOf(c, present) && isOnVolumeOf(c, now[0]):
		s.warn("%s is replaced, although it is a different disk: the disk saved in point %s is now %s",
			s.name, c.Point, now[0].Name())
	case len(now) == 1 && present != now[0] && s.isTwin(c, now[0]):
		return api.Errorf(api.Refused,
			"%s has the identity of %s, but may be another image, for example from a test restore",
			now[0].Name(), s.name).
			WithHint("specify the image to replace or create: --as %s or --as %s",
				terminal.ShellWord(now[0].Name()), confirm)
	case nameTaken:
		return api.Errorf(api.Refused, "the disk that was %s is now %s, and another disk has its name",
			s.name, now[0].Name()).
			WithHint("specify the image to replace: --as %s or --as %s", terminal.ShellWord(now[0].Name()), confirm)
	case len(now) == 1:
		present, order.Image = now[0], now[0].Name()
		if archive.StoredPath(order.Image) != s.name && !s.inFolder {
			s.warn("%s is now %s, which is the image that is restored", s.name, order.Image)
		}
	case present == nil && slices.Contains(s.live.unread, volume):
		s.warn("volume %s could not be searched for the disk, so %s is restored by its name", volume, s.name)
		return nil
	case present == nil:
		if len(s.live.unread) > 0 {
			s.warn("%s is recreated, but may have moved to a volume that cannot be read now: %s",
				s.name, strings.Join(s.live.unread, ", "))
		}
		order.Expected = new(protocol.ImageID(0))
		return nil
	case present.VolumeID != c.VolumeID() && present.Volume == c.Volume:
		return api.Errorf(api.Refused, "point %s in folder %s belongs to another volume named %s",
			c.Point, c.Folder(), c.Volume).
			WithHint("choose a point of this volume with --point, or confirm the restore with --as %s", confirm)
	case present.IdentityUnread:
		s.warn("the identity of %s cannot be read, so the disk is matched only by name", s.name)
	case s.disk.NAA != "":
		s.warn("%s is replaced, although it is a different disk: the disk saved in point %s was not found in "+
			"the cluster", s.name, c.Point)
	default:
		s.warn("point %s holds no identity of %s, so the disk is matched only by name", c.Point, s.name)
	}
	if present.ID != 0 {
		order.Expected = new(protocol.ImageID(present.ID))
	}
	return nil
}

func isOnVolumeOf(c *archive.Copy, image *setup.LiveDisk) bool { return image.VolumeID == c.VolumeID() }

// isTwin is mayBeTwin, and also reports an image that was backed up beside the file that was copied.
func (s *imageSearch) isTwin(c *archive.Copy, image *setup.LiveDisk) bool {
	if twin := s.live.mayBeTwin(c, image); twin || s.live.fileOf(c) != nil {
		return twin
	}
	return len(s.index.Newest(s.disk, "", func(other *archive.Copy) bool {
		return s.live.fileOf(other) == image && s.index.Coexisted(c, other)
	})) > 0
}

// checkNotMoving refuses an image that a move is taking from or to its place.
func (svc *Service) checkNotMoving(ctx context.Context, image string, at records.ImagePlace) error {
	moves, err := svc.deps.DB.MoveStore().List(ctx)
	for i := range moves {
		if m := &moves[i]; !m.State.Ended() && (m.From == at || m.To == at) {
			return api.Errorf(api.Busy, "image %s was not replaced: it is being moved to another volume", image).
				WithHint("wait for the move to finish, or cancel it; `lunarctl job list` shows it")
		}
	}
	return err
}
