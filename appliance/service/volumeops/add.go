package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
)

// AddVolume serves POST /v1/volumes. It formats the device if requested, records the volume, and brings it online.
func (svc *Service) AddVolume(ctx context.Context, r api.AddVolume) (api.Volume, error) {
	if r.Name != "" {
		if err := checkVolumeName(r.Name); err != nil {
			return api.Volume{}, err
		}
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	defer end()
	v, notes, err := svc.addVolume(ctx, r)
	if err != nil {
		return api.Volume{}, operation.APIError(adviseFormat(err))
	}
	record := v.Record()
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.add", Volume: record.Name,
		Text: fmt.Sprintf("device %s is volume %s, %s", svc.disksOf(v), record.Name, record.FileSystem)})
	out := svc.describe(ctx, v)
	out.Notes = notes
	return out, nil
}

// openDisk opens a device to probe and format it. An attachment opens it again.
func (svc *Service) openDisk(ctx context.Context, path string) (*device.Device, error) {
	exported, err := volumes.ExportedDisks(ctx, svc.deps.DB, []string{path})
	if err != nil {
		return nil, err
	}
	if lun, ok := exported[path]; ok {
		return nil, api.Errorf(api.Refused, "%s is %s", path, lun).WithHint("a volume needs a LUN of the SAN")
	}
	dev, err := device.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, api.Errorf(api.NotFound, "there is no device %s", path).WithHint("`lsblk` lists the block devices")
	}
	if err != nil {
		return nil, err
	}
	err = cmp.Or(volumes.CheckSingleLUN(ctx, dev), checkNotMirrorDevice(dev), svc.checkNotRecordedCopy(dev))
	if err != nil {
		_ = dev.Close()
		return nil, err
	}
	return dev, nil
}

func (svc *Service) addVolume(ctx context.Context, r api.AddVolume) (v *volumes.Volume, notes []string, err error) {
	if len(r.Mirror) > 0 {
		return svc.addMirror(ctx, r)
	}
	dev, err := svc.openDisk(ctx, r.Device)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = dev.Close() }()
	if err := checkNotBareCopy(dev, r.Format != "" && r.Force); err != nil {
		return nil, nil, err
	}
	if v := svc.movedTo(dev, r); v != nil {
		if r.AllowUnfenced && !v.Record().AllowUnfenced {
			return nil, nil, volumes.RefuseFencingFlag(r.Name)
		}
		err := svc.adoptLUN(ctx, v, dev, r.TakeOver)
		return v, nil, err
	}
	if err := svc.checkNewDisk(ctx, dev, r); err != nil {
		return nil, nil, err
	}
	peeked := svc.peekAt(ctx, dev)
	release, err := svc.claimDisk(ctx, dev.Path, r.TakeOver, func() diskOwner {
		if r.Format != "" && !r.Force {
			return diskOwner{} // format refuses any content
		}
		return svc.ownerOrDirty(ctx, peeked)
	})
	defer release()
	if err != nil {
		return nil, nil, err
	}
	if err := svc.format(ctx, dev, r); err != nil {
		return nil, nil, err
	}
	svc.releaseInCluster(release)
	record := records.Volume{Name: svc.deps.Volumes.NameOrDefault(r.Name), WWID: dev.WWID,
		UUID: volumes.FileSystemID(dev), Device: dev.Path,
		AllowUnfenced: r.AllowUnfenced, ChangedUnmounted: r.Format == ""}
	if notes, err = svc.chooseID(ctx, peeked, &record, r); err != nil {
		return nil, nil, err
	}
	if svc.deps.Volumes.ByID(record.ID) != nil {
		return nil, nil, api.Errorf(api.Busy, "node %s has not released the volume since it was ejected",
			svc.deps.Node).
			WithHint("close its files there, and try again")
	}
	if record, err = svc.deps.DB.AddVolume(ctx, record); err != nil {
		return nil, nil, err
	}
	v = svc.deps.Volumes.Add(record)
	more, err := svc.startAdded(ctx, v, r, func(err error) error { return explainMount(dev, err) })
	return v, append(notes, more...), err
}

// startAdded brings a volume online that has just been recorded, or removes it again. explain adds the likely cause to
// an error.
func (svc *Service) startAdded(
	ctx context.Context, v *volumes.Volume, r api.AddVolume, explain func(error) error,
) (notes []string, err error) {
	v.Adding.Store(true)
	defer v.Adding.Store(false)
	if err := svc.start(ctx, v, r.TakeOver); err != nil {
		ctx = context.WithoutCancel(ctx)
		return nil, errors.Join(explain(err), svc.deps.Failover.TakeOffline(ctx, v, "it was not added"),
			svc.deps.DB.RemoveVolume(ctx, v.ID), svc.deps.Volumes.Remove(v.ID))
	}
	return addedVolume{svc, v}.settle(ctx, r.Format != ""), nil
}

// checkNewDisk refuses a device that cannot become another volume.
func (svc *Service) checkNewDisk(ctx context.Context, dev *device.Device, r api.AddVolume) error {
	if err := svc.deps.Volumes.CheckNew(dev, r); err != nil {
		return err
	}
	if err := svc.deps.DB.CheckRoomForVolume(ctx); err != nil {
		return err
	}
	if err := svc.checkFenceable(ctx, r, dev); err != nil || r.Format != "" {
		return err
	}
	return svc.checkNotCopy(dev)
}

// start brings a volume online on a disk that is new to it, with takeOver also one that has another owner.
func (svc *Service) start(ctx context.Context, v *volumes.Volume, takeOver bool) error {
	v.AllowForeign.Store(takeOver)
	defer v.AllowForeign.Store(false)
	if err := svc.deps.Failover.BringOnline(ctx, v); err != nil {
		return err
	}
	if v.Record().Mirrored() {
		if err := svc.awaitCandidate(ctx, v); err != nil {
			return err
		}
	}
	return svc.deps.Failover.AwaitCoordinator(ctx, v)
}

// format creates the file system if requested. It refuses a device that is in use and, without
// Force, one that holds data.
func (svc *Service) format(ctx context.Context, dev *device.Device, r api.AddVolume) error {
	if r.Format == "" {
		return nil
	}
	if dev.ReadOnly {
		return api.Errorf(api.Refused, "device %s is read-only", dev.Path)
	}
	ctx, job := svc.deps.Jobs.Start(ctx, "volume.add", r.Device, 0)
	defer svc.deps.Jobs.End(job)
	return filesystem.Format(ctx, dev, filesystem.FormatOptions{FS: filesystem.Type(r.Format), Force: r.Force})
}

// movedTo returns the volume that r names, if dev holds its file system under another identity.
func (svc *Service) movedTo(dev *device.Device, r api.AddVolume) *volumes.Volume {
	v, err := svc.deps.Volumes.ByName(r.Name)
	if err != nil || r.Format != "" {
		return nil
	}
	record := v.Record()
	same := device.SameLUN(record.WWID, dev.WWID) || device.HasPlaceholder(dev.Path, record.WWID)
	if same || record.UUID == "" || record.UUID != volumes.FileSystemID(dev) {
		return nil
	}
	return v
}

// adoptLUN makes dev the LUN of v, provided that no node still reaches the old one. Targets and
// exported LUNs keep their identities. The caller holds the change lock.
func (svc *Service) adoptLUN(ctx context.Context, v *volumes.Volume, dev *device.Device, takeOver bool) error {
	view, err := svc.deps.Membership.Current().Elections.View(ctx)
	if err != nil {
		return err
	}
	for name, p := range view.Nodes {
		if p.Paths[v.ID] {
			return api.Errorf(api.Exists, "%s is a copy of volume %s, whose LUN node %s still uses", dev.Path, v.Name(), name).
				WithHint("to move the volume, take it offline on every node before it is copied; to add the copy, " +
					"choose another --name")
		}
	}
	if err := svc.deps.Volumes.CheckNew(dev, api.AddVolume{}); err != nil {
		return err
	}
	history, err := svc.deps.DB.VolumeHistory(ctx, v.ID)
	if err != nil {
		return err
	}
	if isRetired(&history, dev.WWID) {
		return api.Errorf(api.Refused, "%s is a former disk of volume %s, with older data", dev.Path, v.Name()).
			WithHint("to revert to that disk: lunarctl volume replace %s %s", v.Name(), dev.Path)
	}
	owner := func() diskOwner { return svc.ownerOrDirty(ctx, svc.peekAt(ctx, dev)) }
	release, err := svc.claimDisk(ctx, dev.Path, takeOver, owner)
	release()
	if err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx) // each step has its limit, and none may be left half done
	defer svc.deps.Exports.UpdateAccessStates()
	var record records.Volume
	if err = svc.releaseDisk(ctx, v, true); err == nil {
		record, err = svc.deps.DB.SetVolumeLUN(ctx, v.ID, dev.WWID, dev.Path)
	}
	if err != nil {
		svc.keepDisk(ctx, v)
		return err
	}
	v.SetRecord(record)
	if record.OfflineOn(svc.deps.Node) {
		return nil // `volume online` attaches the new LUN
	}
	defer svc.deps.Exports.RetryLUNs(ctx)
	return svc.start(ctx, v, takeOver)
}

// xfsUUID returns the UUID of the XFS on dev, or "" if dev holds none or cannot be read.
func xfsUUID(dev *device.Device) string {
	found, err := dev.Probe()
	if err != nil {
		return ""
	}
	for _, c := range found {
		if c.Type == "xfs" {
			return c.UUID
		}
	}
	return ""
}

// checkNotCopy refuses a copy of an attached volume, such as a SAN snapshot or dd makes. The kernel
// does not mount two XFS file systems with the same UUID.
func (svc *Service) checkNotCopy(dev *device.Device) error {
	id := xfsUUID(dev)
	if id == "" {
		return nil
	}
	for _, v := range svc.deps.Volumes.All() {
		att, release := v.Borrow()
		if att == nil {
			continue
		}
		original := att.FileSystemID() // only the coordinator of a mirror can read it
		if att.Mirror == nil {
			original = xfsUUID(att.Device)
		}
		release()
		if original == id {
			return api.Errorf(api.Refused, "%s is a copy of volume %s: both file systems have the UUID %s", dev.Path, v.Name(), id).
				WithHint("give the copy a new UUID: xfs_admin -U generate %s; if the log must be replayed, first "+
					"run: mount -o nouuid %s /mnt && umount /mnt", dev.Path, dev.Path)
		}
	}
	return nil
}

// adviseFormat adds advice to the refusal of a new volume's content.
func adviseFormat(err error) error {
	switch {
	case errors.Is(err, device.ErrNotEmpty):
		return api.Errorf(api.Refused, "%v", err).
			WithForceHint("an XFS or ext4 file system is used as it is, without " +
				"--format; `--format xfs --force` creates a new file system: all data on the device is lost")
	case errors.Is(err, coordinator.ErrNoVolume):
		return api.Errorf(api.Refused, "%v", err).WithHint("add `--format xfs` to create a file system")
	}
	return err
}

// explainMount adds the likely cause and advice to a mount error.
func explainMount(dev *device.Device, err error) error {
	check := "xfs_repair -n " + dev.Path
	if xfsUUID(dev) == "" {
		check = "e2fsck -fn " + dev.Path
	}
	switch {
	case slices.ContainsFunc(slices.Collect(maps.Values(coordinator.Sentinels())),
		func(known error) bool { return errors.Is(err, known) }):
	case errors.Is(err, unix.EINVAL):
		return api.Errorf(api.Unavailable,
			"%v: this kernel does not support the file system's features, or the file system is damaged", err).
			WithHint("see the kernel log: dmesg | tail; newer features need a newer kernel, and `%s` reports damage",
				check)
	case errors.Is(err, unix.EUCLEAN), errors.Is(err, unix.EBADMSG):
		return api.Errorf(api.Unavailable, "%v: the file system is damaged", err).
			WithHint("`%s` shows what is wrong and changes nothing; without the n option, it repairs the damage", check)
	case errors.Is(err, unix.EIO):
		return api.Errorf(api.Unavailable, "%v: the path to the LUN is failing, or the file system is damaged", err).
			WithHint("see the kernel log: dmesg | tail; `%s` reports damage", check)
	}
	return err
}
