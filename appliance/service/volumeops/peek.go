package volumeops

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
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
			svc.deps.Log.Warn("cannot read a disk's label and owner", "device", dev.Path, "error", err)
		}
		return marks, err
	})}
}

// labelID returns the ID that the file system, of that UUID, has been given, or "". It refuses a label that
// cannot be read: under another ID the volume would lose its schedules and its chain of backups.
func (d peekedDisk) labelID(uuid string) (string, error) {
	marks, err := d.marks()
	if err != nil && !errors.Is(err, coordinator.ErrNoVolume) {
		return "", d.explainUnread(err)
	}
	if marks.Label.UUID != uuid {
		return "", nil
	}
	return marks.Label.ID, nil
}

// labelToAdd is labelID for `volume add`. With force it goes on without a label that it cannot read, and says so.
func (d peekedDisk) labelToAdd(uuid string, force bool) (id string, notes []string, err error) {
	const loss = "unless this cluster knows the disk, it may get another ID, and so lose its schedules, tokens and " +
		"chain of backups"
	id, err = d.labelID(uuid)
	refusal, ok := errors.AsType[*api.Error](err)
	switch {
	case !ok || d.InUse() != nil:
		return id, nil, err
	case force:
		_, cause := d.marks()
		return "", []string{fmt.Sprintf("its volume ID was not read (%v): %s", cause, loss)}, nil
	}
	return "", nil, refusal.WithForceHint("%s; --force adds it anyway: %s", refusal.Hint, loss)
}

func (d peekedDisk) explainUnread(err error) error {
	if inUse := d.InUse(); inUse != nil {
		return inUse
	}
	// A peek does not replay the log, so a sound file system may look damaged, and a repair would discard the log.
	const replay = "after a crash, mount and unmount it once while no other host uses it, which replays its log"
	if known, ok := errors.AsType[*api.Error](explainMount(d.Device, err)); ok {
		return known.WithHint("%s; otherwise %s", replay, known.Hint)
	}
	unread := api.Errorf(api.Unavailable, "the volume on %s cannot be identified: %v", d.Path, err)
	if errors.Is(err, exec.ErrNotFound) {
		return unread.WithHint("install e2fsprogs; or, %s", replay)
	}
	return unread.WithHint("%s; otherwise check the disk, its paths and its file system", replay)
}
