package volumeops

import (
	"context"
	"errors"
	"sync"

	"lunar/appliance/api"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
)

// peekedDisk is a device whose marks are read once, when they are first needed, since that takes a mount.
type peekedDisk struct {
	*device.Device
	marks func() (coordinator.VolumeMarks, error)
}

func (svc *Service) peekAt(ctx context.Context, dev *device.Device) peekedDisk {
	return peekedDisk{dev, sync.OnceValues(func() (coordinator.VolumeMarks, error) {
		marks, err := coordinator.PeekMarks(ctx, dev)
		if err != nil {
			svc.log.Warn("a disk's label and owner were not read", "device", dev.Path, "error", err)
		}
		return marks, err
	})}
}

// owner returns the cluster that has not ejected the disk, or "". An owner that it misses shows at the mount.
func (d peekedDisk) owner() (cluster string, epoch uint64) {
	marks, _ := d.marks()
	return marks.Cluster, marks.Epoch
}

// labelID returns the ID that the file system, of that UUID, has been given, or "". It refuses a label that
// cannot be read: under another ID the volume would lose its schedules and its chain of backups.
func (d peekedDisk) labelID(uuid string) (string, error) {
	marks, err := d.marks()
	if err != nil {
		return "", d.explainUnread(err)
	}
	if marks.Label.UUID != uuid {
		return "", nil
	}
	return marks.Label.ID, nil
}

func (d peekedDisk) explainUnread(err error) error {
	if inUse := d.InUse(); inUse != nil {
		return inUse
	}
	if known, ok := errors.AsType[*api.Error](explainMount(d.Device, err)); ok {
		return known
	}
	return api.Errorf(api.Unavailable, "%s cannot tell which volume it is: %v", d.Path, err).
		WithHint("check the disk and its paths, and try again; if that lasts, check its file system")
}
