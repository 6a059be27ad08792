package filesystem

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

// peekOptions make a mount that writes nothing, not even to replay the log.
var peekOptions = map[Type][]string{
	XFS:  {"ro", "norecovery", "nouuid"},
	Ext4: {"ro", "noload"},
}

// PeekAttribute returns an extended attribute of the root folder on dev, or ENODATA. It writes nothing,
// so it needs no fencing. It misses a change that is only in the log, and refuses an ext4 that was not
// unmounted cleanly.
func PeekAttribute(ctx context.Context, dev *device.Device, name string) ([]byte, error) {
	if err := dev.InUse(); err != nil {
		return nil, err
	}
	fs, err := detectType(dev)
	if err != nil {
		return nil, err
	}
	if fs == Ext4 {
		if err := checkExt4Clean(dev); err != nil {
			return nil, err
		}
	}
	if err := errors.Join(dev.StopWriting(), dropDeviceCache(dev)); err != nil {
		return nil, err
	}
	value, err := readRootAttribute(dev, fs, name)
	ctx, cancel := context.WithTimeout(ctx, unmountWait)
	defer cancel()
	return value, errors.Join(err, dev.WaitUnused(ctx))
}

// checkExt4Clean refuses an ext4 that may have orphans, which even a read-only mount deletes.
func checkExt4Clean(dev *device.Device) error {
	p := AlignedBuffer(4096)
	if _, err := dev.ReadAt(p, 0); err != nil {
		return fmt.Errorf("read the superblock of %s: %w", dev.Path, err)
	}
	const super, incompat, roCompat, lastOrphan, needsRecovery, orphanPresent = 1024, 0x60, 0x64, 0xe8, 4, 0x10000
	word := func(at int) uint32 { return binary.LittleEndian.Uint32(p[super+at:]) }
	if word(incompat)&needsRecovery != 0 || word(roCompat)&orphanPresent != 0 || word(lastOrphan) != 0 {
		return fmt.Errorf("ext4 on %s was not unmounted cleanly: %w", dev.Path, ErrUnsupported)
	}
	return nil
}

func readRootAttribute(dev *device.Device, fs Type, name string) ([]byte, error) {
	tree, err := mountWith(dev, fs, func(ctxFd int) (err error) {
		for _, option := range peekOptions[fs] {
			err = errors.Join(err, unix.FsconfigSetFlag(ctxFd, option))
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	defer func() { _ = tree.Close() }()
	buf := make([]byte, MaxXattr)
	n, err := unix.Getxattr(ProcPath(tree), name, buf)
	if err != nil {
		return nil, err
	}
	return buf[:n:n], nil
}
