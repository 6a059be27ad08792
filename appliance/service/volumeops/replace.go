package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
)

// ReplaceVolume serves POST /v1/volumes/{volume}/replace. The volume keeps its ID, and so all that refers to it.
func (svc *Service) ReplaceVolume(ctx context.Context, name string, r api.ReplaceVolume) (api.ReplacedVolume, error) {
	if !r.Force {
		if err := svc.deps.CheckNoMoves(ctx, name); err != nil {
			return api.ReplacedVolume{}, err
		}
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.ReplacedVolume{}, err
	}
	defer end()
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return api.ReplacedVolume{}, err
	}
	out, err := svc.replaceDisk(ctx, v, r)
	if err != nil {
		return api.ReplacedVolume{}, operation.APIError(err)
	}
	out.Volume = svc.describe(ctx, v)
	return out, nil
}

func (svc *Service) replaceDisk(
	ctx context.Context, v *volumes.Volume, r api.ReplaceVolume,
) (out api.ReplacedVolume, err error) {
	if err := refuseMirror(v, replaceMirrorHint); err != nil {
		return out, err
	}
	if err := svc.deps.Holds.CheckNone(ctx, v); err != nil {
		return out, err
	}
	dev, err := svc.openDisk(ctx, r.Device)
	if err != nil {
		return out, err
	}
	defer func() { _ = dev.Close() }()
	if err := checkNotBareCopy(dev, r.Erase); err != nil {
		return out, err
	}
	old := v.Record()
	r.AllowUnfenced = r.AllowUnfenced || old.AllowUnfenced
	peeked := svc.peekAt(ctx, dev)
	if out.Blank, err = svc.checkReplacement(ctx, &old, peeked, r); err != nil {
		return out, err
	}
	if !r.Force && (out.Blank || !isDiskOf(&old, dev)) {
		if err := svc.checkDiskLost(ctx, v); err != nil {
			return out, err
		}
	}
	release, err := svc.claimReplacement(ctx, &old, peeked, r.TakeOver)
	defer release()
	if err != nil {
		return out, err
	}
	ctx = context.WithoutCancel(ctx) // each step has its limit, and none may be left half done
	defer svc.deps.Exports.UpdateAccessStates()
	defer svc.deps.Exports.RetryLUNs(ctx)
	if out.Paused, err = svc.switchDisk(ctx, v, dev, r, out.Blank, release); err != nil {
		release()
		svc.keepDisk(ctx, v)
		return out, err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.replace", Volume: old.Name,
		Text: fmt.Sprintf("%s (%s) replaces LUN %s of volume %s", dev.Path, dev.WWID, old.WWID, old.Name)})
	if old.OfflineOn(svc.deps.Node) {
		return out, nil
	}
	if err = svc.start(ctx, v, r.TakeOver); err == nil {
		return out, nil
	}
	err = fmt.Errorf("volume %s has the disk %s now, but is not online: %w", old.Name, dev.Path, err)
	if errors.Is(err, coordinator.ErrForeign) { // its owner was only in the log
		return out, api.Errorf(api.Refused, "%v", err).WithHint(takeOverHint).WithReason(api.NeedsTakeOver)
	}
	return out, err
}

const replaceMirrorHint = "`lunarctl volume mirror add` and `remove` replace one copy; if all are lost, eject the " +
	"volume, create it again, and restore its backup"

// isDiskOf reports whether dev is the LUN and the file system that a volume has.
func isDiskOf(v *records.Volume, dev *device.Device) bool {
	return v.UUID != "" && v.UUID == volumes.FileSystemID(dev) && device.SameLUN(dev.WWID, v.WWID)
}

// checkReplacement refuses a device that cannot take the place of a volume's disk, and reports whether it
// gets a new file system.
func (svc *Service) checkReplacement(
	ctx context.Context, old *records.Volume, peeked peekedDisk, r api.ReplaceVolume,
) (blank bool, err error) {
	dev := peeked.Device
	if dev.ReadOnly {
		return false, api.Errorf(api.Refused, "device %s is read-only", dev.Path)
	}
	if err := svc.deps.Volumes.CheckNotAnother(dev, old.ID); err != nil {
		return false, err
	}
	found, err := dev.Probe()
	if err != nil {
		return false, err
	}
	switch {
	case len(found) == 0 || r.Erase:
		blank = true
	case isDiskOf(old, dev) && !r.TakeOver:
		return false, api.Errorf(api.Exists, "%s is already the disk of volume %s", dev.Path, old.Name).
			WithHint("`lunarctl volume repair %s` repairs its file system; --erase creates an empty file system",
				old.Name)
	default:
		if err := checkCopyOf(old, peeked, found[0].UUID, fmt.Sprint(found[0])); err != nil {
			return false, err
		}
	}
	// The volume's own mount ends before the device is formatted.
	if err := dev.InUse(); err != nil && !device.SameLUN(dev.WWID, old.WWID) {
		return false, err
	}
	asNew := api.AddVolume{Name: old.Name, AllowUnfenced: r.AllowUnfenced}
	return blank, svc.checkFenceable(ctx, asNew, dev)
}

// claimReplacement is claimDisk for a volume's next disk. The volume's own LUN may be mounted by a member.
func (svc *Service) claimReplacement(
	ctx context.Context, old *records.Volume, dev peekedDisk, takeOver bool,
) (release func(), err error) {
	return svc.claimDisk(ctx, dev.Path, takeOver, func() diskOwner {
		if device.SameLUN(dev.WWID, old.WWID) {
			return dev.owner()
		}
		return svc.ownerOrDirty(ctx, dev)
	})
}

// checkCopyOf refuses a disk that is not a copy of a volume. uuid and holds say what a successful probe has found on it.
func checkCopyOf(v *records.Volume, dev peekedDisk, uuid, holds string) error {
	if uuid != "" {
		if uuid == v.UUID {
			return nil
		}
		if id, err := dev.labelID(uuid); err != nil || id == v.ID {
			return err
		}
	}
	return api.Errorf(api.Refused, "%s is neither blank nor a copy of volume %s: it holds %s", dev.Path, v.Name, holds).
		WithHint("--erase creates a new file system: all data on the device is lost")
}

// checkDiskLost refuses unless every node either says that it cannot reach the volume's disk, or has left in order.
func (svc *Service) checkDiskLost(ctx context.Context, v *volumes.Volume) error {
	const force = "--force replaces it anyway: hosts lose the data on the old disk"
	record, e := v.Record(), svc.deps.Membership.Current().Elections
	view, err := e.View(ctx)
	if err != nil {
		return err
	}
	for name, p := range view.Nodes {
		if p.Paths[v.ID] {
			return api.Errorf(api.Refused, "the disk of volume %s still works on node %s", record.Name, name).
				WithForceHint("%s", force)
		}
	}
	// A node that has not attached the volume says nothing about its path.
	if (len(record.Offline) > 0 || svc.deps.Failover.Participant(v) == nil) && svc.deps.Attacher.Finds(ctx, record) {
		return api.Errorf(api.Refused, "the disk of volume %s is still present, and the volume is only offline",
			record.Name).WithForceHint("`lunarctl volume show %s` shows the cause; %s", record.Name, force)
	}
	for _, other := range svc.deps.Membership.Current().Others() {
		if _, present := view.Nodes[other.Name]; present {
			continue
		}
		last, err := svc.deps.DB.LastIncarnation(ctx, other.Name)
		if err != nil {
			return err
		}
		if last != 0 && !e.LeftInOrder(ctx, other.Name, last) {
			return api.Errorf(api.Refused, "node %s is absent, and may still write to the disk of volume %s",
				other.Name, record.Name).
				WithForceHint("start it; or make sure that it is switched off, and use --force")
		}
	}
	return nil
}

// releaseDisk takes a volume's disk from all nodes, and leaves it Ejecting, so that no term begins.
func (svc *Service) releaseDisk(ctx context.Context, v *volumes.Volume, despiteMoves bool) error {
	if err := svc.awaitOthersDetached(ctx, v, despiteMoves); err != nil {
		return err
	}
	// A lost disk fails its unmount. It is enough that the mount is gone.
	err := svc.deps.Reconciler.UpdateVolume(ctx, v, v.Record())
	if svc.deps.Failover.Participant(v) != nil || v.MountedBy.Load() != 0 {
		return errors.Join(api.Errorf(api.Busy, "node %s still uses the old disk", svc.deps.Node), err)
	}
	return svc.awaitUnmounted(ctx, v.ID)
}

// keepDisk undoes releaseDisk.
func (svc *Service) keepDisk(ctx context.Context, v *volumes.Volume) {
	if svc.endEjecting(ctx, v) == nil {
		_ = svc.deps.Failover.BringOnline(ctx, v) // a failure becomes the volume's reason
	}
}

// switchDisk takes the old disk from all nodes and records the new one. It returns the schedules that it has paused.
func (svc *Service) switchDisk(
	ctx context.Context, v *volumes.Volume, dev *device.Device, r api.ReplaceVolume, blank bool, releaseClaim func(),
) (paused []string, err error) {
	if err := svc.releaseDisk(ctx, v, r.Force); err != nil {
		return nil, err
	}
	if blank {
		format := api.AddVolume{Device: r.Device, Format: cmp.Or(v.Record().FileSystem, "xfs"), Force: r.Erase}
		if err := svc.format(ctx, dev, format); err != nil {
			return nil, err
		}
	}
	svc.releaseInCluster(releaseClaim)
	disk := records.Volume{WWID: dev.WWID, UUID: volumes.FileSystemID(dev), Device: dev.Path,
		AllowUnfenced: r.AllowUnfenced}
	if disk.UUID == "" {
		return nil, api.Errorf(api.Unavailable, "the file system on %s cannot be read", dev.Path)
	}
	if paused, err = svc.deps.AwaitRestore(ctx, v.ID); err == nil {
		disk, err = svc.deps.DB.ReplaceVolumeDisk(ctx, v.ID, disk)
	}
	if err != nil && len(paused) > 0 {
		err = fmt.Errorf("%w; these schedules stay paused: %s", err, strings.Join(paused, ", "))
	}
	if err == nil {
		v.SetRecord(disk)
	}
	return paused, err
}
