package mirror

import (
	"context"
	"errors"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror/convert"
	"lunar/datapath/device"
	"lunar/datapath/md"
)

// findDisk returns the device of one of this node's disks, which must not be in use.
func (k *Keeper) findDisk(ctx context.Context, m *records.Mirror, own *records.MirrorCopy) (string, error) {
	storage := k.host.Storage
	all, err := device.Scan(storage.Allowed)
	if err != nil {
		return "", err
	}
	problem := fmt.Errorf("its disk %s (%s) is missing", own.Device, own.WWID)
	for _, path := range all.Find(own.WWID) {
		if problem = k.checkCopy(ctx, path, m, own); problem == nil {
			return path, nil
		}
	}
	if device.NamedByKernel(own.WWID) { // such a name may change at each boot
		for _, path := range storage.Allowed(device.Paths()) {
			if device.NamedByKernel(all[path]) && device.LunarLUN(path) == "" && k.checkCopy(ctx, path, m, own) == nil {
				return path, nil
			}
		}
	}
	return "", problem
}

// checkCopy returns nil if path is the disk that own describes, and unused.
func (k *Keeper) checkCopy(ctx context.Context, path string, m *records.Mirror, own *records.MirrorCopy) (err error) {
	if device.IsMirrorLayer(path) { // a leg shows the same metadata, and may hold the read
		return fmt.Errorf("%s is not a disk", path)
	}
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	if err := dev.InUse(); err != nil {
		return explainClaim(path, err)
	}
	if isUnconverted(m, k.host.Node) {
		return convert.Identify(dev, m, k.host.Node)
	}
	err = k.checkSuperblock(dev, own.DiskID, own.DiskSize)
	if size, _ := dev.Size(); errors.Is(err, md.ErrNoMetadata) && k.checkSuperblock(dev, own.DiskID, size) == nil {
		return k.followMovedMetadata(ctx, *own, size)
	}
	return err
}

func (k *Keeper) checkSuperblock(dev *device.Device, diskID uint64, diskSize int64) error {
	found, err := md.ReadSuperblock(dev, diskSize)
	if err != nil {
		return fmt.Errorf("%s: %w", dev.Path, err)
	}
	if found.Array != md.ArrayOf(k.volumeID) || found.DiskID != diskID {
		return fmt.Errorf("%s holds another copy than the volume's", dev.Path)
	}
	return nil
}

// headSize covers the superblocks of XFS and ext4.
const headSize = 4096

func readHead(dev *device.Device) ([]byte, error) {
	head := device.AlignedBuffer(headSize)
	if _, err := dev.ReadAt(head, 0); err != nil {
		return nil, fmt.Errorf("%s cannot be read: %w", dev.Path, err)
	}
	return head, nil
}
