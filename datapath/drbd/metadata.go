package drbd

import (
	"context"
	"errors"
	"os/exec"
	"strconv"

	"lunar/datapath/device"
	meta "lunar/datapath/drbdmeta"
)

const metadataBlock = meta.BlockSize

// DataSize returns the bytes that a disk has left for data beside the metadata, rounded down to 1 MiB.
func DataSize(diskSize int64) int64 { return meta.DataSize(diskSize) }

// CreateMetadata makes disk a new, Inconsistent copy. It refuses a disk that is in use, but the caller
// must have checked the content: it erases a file system that leaves no room for the metadata.
func (r Resource) CreateMetadata(ctx context.Context, disk string) error {
	// drbdmeta would convert or keep older metadata, and with --force it writes to a disk in use.
	if err := wipeMetadata(disk); err != nil {
		return err
	}
	options := []string{"--force", "--al-stripes=1", "--al-stripe-size-kB=" + strconv.Itoa(meta.LogSize>>10)}
	err := drbdmeta(ctx, disk, "create-md", options...)
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ExitCode() == exitNoRoom {
		if err = changeUnused(disk, eraseHead); err == nil {
			err = drbdmeta(ctx, disk, "create-md", options...)
		}
	}
	if err != nil {
		return err
	}
	return RenewDiskID(disk)
}

// drbdmeta looks for a file system in the first headSize bytes, and exits with exitNoRoom if the
// metadata would overwrite its end.
const (
	headSize   = 68 << 10
	exitNoRoom = 40
)

func eraseHead(d *device.Device) error {
	_, err := d.WriteAt(device.AlignedBuffer(headSize), 0)
	return err
}

// wipeMetadata erases DRBD's superblock, if disk has one, and leaves the data. It refuses a disk that
// is in use.
func wipeMetadata(disk string) error { return changeUnused(disk, (*device.Device).WipeMirrorMetadata) }

func changeUnused(disk string, change func(*device.Device) error) error {
	d, err := device.Open(disk)
	if err != nil {
		return err
	}
	if err = d.InUse(); err == nil {
		err = change(d)
	}
	return errors.Join(err, d.Close())
}
