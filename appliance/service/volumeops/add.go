package volumeops

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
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

// AddVolume implements server.Volumes. It formats the device if requested, records the volume, and
// brings it online.
func (svc *Service) AddVolume(ctx context.Context, r api.AddVolume) (api.Volume, error) {
	if r.Name != "" {
		if err := checkVolumeName(r.Name); err != nil {
			return api.Volume{}, err
		}
	}
	end, err := svc.changes.Acquire(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	defer end()
	v, err := svc.addVolume(ctx, r)
	if err != nil {
		return api.Volume{}, operation.APIError(adviseFormat(err))
	}
	record := v.Record()
	svc.events.Record(ctx, records.Event{Kind: "volume.add", Volume: record.Name,
		Text: fmt.Sprintf("device %s is volume %s, %s", record.Device, record.Name, record.FileSystem)})
	return svc.describe(ctx, v), nil
}

func (svc *Service) addVolume(ctx context.Context, r api.AddVolume) (*volumes.Volume, error) {
	dev, err := device.Open(r.Device)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, api.Errorf(api.NotFound, "there is no device %s", r.Device).WithHint("`lsblk` lists the block devices")
	}
	if err != nil {
		return nil, err
	}
	// dev only serves to probe and format. The attachment opens the device again.
	defer func() { _ = dev.Close() }()
	if err := volumes.CheckSingleLUN(ctx, dev); err != nil {
		return nil, err
	}
	if device.ReportsPlaceholder(dev.Path) {
		if err := svc.peers.Require(ctx, api.FeaturePlaceholderSerials); err != nil {
			return nil, err
		}
	}
	if v := svc.movedTo(dev, r); v != nil {
		err := svc.adoptLUN(ctx, v, dev)
		return v, err
	}
	if err := svc.volumes.CheckNew(dev, r); err != nil {
		return nil, err
	}
	if err := svc.attacher.CheckFenceable(ctx, r, dev.Path); err != nil {
		return nil, err
	}
	if err := svc.format(ctx, dev, r); err != nil {
		return nil, err
	}
	if err := svc.checkNotCopy(dev); err != nil {
		return nil, err
	}
	record, err := svc.db.AddVolume(ctx, records.Volume{Name: svc.volumes.NameOrDefault(r.Name),
		WWID: dev.WWID, UUID: volumes.FileSystemID(dev),
		Device: dev.Path, AllowUnfenced: r.AllowUnfenced})
	if err != nil {
		return nil, err
	}
	v := svc.volumes.Add(record)
	v.AllowForeign.Store(r.Force)
	defer v.AllowForeign.Store(false)
	if err = svc.failover.BringOnline(ctx, v); err == nil {
		err = svc.failover.AwaitCoordinator(ctx, v)
	}
	if err != nil {
		ctx = context.WithoutCancel(ctx)
		return nil, errors.Join(explainMount(dev, err), svc.failover.TakeOffline(ctx, v, "it was not added"),
			svc.db.RemoveVolume(ctx, record.ID), svc.volumes.Remove(record.ID))
	}
	return v, nil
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
	ctx, job := svc.jobs.Start(ctx, "volume.add", r.Device, 0)
	defer svc.jobs.End(job)
	return filesystem.Format(ctx, dev, filesystem.FormatOptions{FS: filesystem.Type(r.Format), Force: r.Force})
}

// movedTo returns the volume that r names, if dev holds its file system under another identity.
func (svc *Service) movedTo(dev *device.Device, r api.AddVolume) *volumes.Volume {
	v, err := svc.volumes.ByName(r.Name)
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
func (svc *Service) adoptLUN(ctx context.Context, v *volumes.Volume, dev *device.Device) error {
	view, err := svc.membership.Current().Elections.View(ctx)
	if err != nil {
		return err
	}
	for name, p := range view.Nodes {
		if p.Paths[v.ID] {
			return api.Errorf(api.Exists, "%s is a copy of volume %s, whose LUN node %s still uses", dev.Path, v.Name(), name).
				WithHint("to move the volume, take it off line on every node before it is copied; to add the copy, choose another --name")
		}
	}
	if err := svc.volumes.CheckNew(dev, api.AddVolume{}); err != nil {
		return err
	}
	record, err := svc.db.SetVolumeLUN(ctx, v.ID, dev.WWID, dev.Path)
	if err != nil {
		return err
	}
	v.SetRecord(record)
	if svc.failover.Participant(v) != nil || record.OfflineOn(svc.name) {
		return nil // the device watcher or `volume online` attaches the new LUN
	}
	if err := svc.failover.BringOnline(ctx, v); err != nil {
		return err
	}
	defer svc.exports.RetryLUNs(ctx)
	return svc.failover.AwaitCoordinator(ctx, v)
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
	for _, v := range svc.volumes.All() {
		att, release := v.Borrow()
		if att == nil {
			continue
		}
		original := xfsUUID(att.Device)
		release()
		if original == id {
			return api.Errorf(api.Refused, "%s is a copy of volume %s: both file systems have the UUID %s", dev.Path, v.Name(), id).
				WithHint("make it one of its own: xfs_admin -U generate %s; when that wants the log replayed, first: "+
					"mount -o nouuid %s /mnt && umount /mnt", dev.Path, dev.Path)
		}
	}
	return nil
}

// adviseFormat adds advice to the refusal of a new volume's content.
func adviseFormat(err error) error {
	switch {
	case errors.Is(err, device.ErrNotEmpty):
		return api.Errorf(api.Refused, "%v", err).WithHint("an XFS or ext4 file system is used as it is, without --format; " +
			"`--format xfs --force` makes a new one: what the device holds is lost")
	case errors.Is(err, coordinator.ErrNoVolume):
		return api.Errorf(api.Refused, "%v", err).WithHint("add `--format xfs` to make a file system")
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
	case slices.ContainsFunc(coordinator.Sentinels(), func(known error) bool { return errors.Is(err, known) }):
	case errors.Is(err, unix.EINVAL):
		return api.Errorf(api.Unavailable, "%v: this kernel does not know the file system's features, or it is damaged", err).
			WithHint("the kernel's words: dmesg | tail; a newer kernel mounts newer features, and `%s` tells of damage", check)
	case errors.Is(err, unix.EUCLEAN), errors.Is(err, unix.EBADMSG):
		return api.Errorf(api.Unavailable, "%v: the file system is damaged", err).
			WithHint("`%s` shows what is wrong and changes nothing; without the n it repairs", check)
	}
	return err
}
