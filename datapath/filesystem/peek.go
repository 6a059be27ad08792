package filesystem

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

// peekOptions make a mount that writes nothing, not even to replay the log.
var peekOptions = map[Type][]string{
	XFS:  {"ro", "norecovery", "nouuid"},
	Ext4: {"ro", "noload"},
}

// PeekAttributes returns those of the named extended attributes, which are text, that the root folder on dev
// has. It writes nothing, so it needs no fencing. It misses a change that is only in the log.
func PeekAttributes(ctx context.Context, dev *device.Device, names ...string) (map[string][]byte, error) {
	if err := dev.InUse(); err != nil {
		return nil, err
	}
	fs, err := detectType(dev)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(dev.StopWriting(), dropDeviceCache(dev)); err != nil {
		return nil, err
	}
	if fs == Ext4 {
		switch clean, err := isExt4Clean(dev); {
		case err != nil:
			return nil, err
		case !clean:
			return readEach(names, func(name string) ([]byte, error) { return readExt4Attribute(ctx, dev, name) })
		}
	}
	values, err := readRootAttributes(dev, fs, names)
	ctx, cancel := context.WithTimeout(ctx, unmountWait)
	defer cancel()
	return values, errors.Join(err, dev.WaitUnused(ctx))
}

func readEach(names []string, read func(name string) ([]byte, error)) (map[string][]byte, error) {
	values := map[string][]byte{}
	for _, name := range names {
		switch value, err := read(name); {
		case err == nil:
			values[name] = value
		case !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.EOPNOTSUPP):
			return nil, err
		}
	}
	return values, nil
}

// isExt4Clean is false for an ext4 that may have orphans, which even a read-only mount deletes.
func isExt4Clean(dev *device.Device) (bool, error) {
	p := AlignedBuffer(4096)
	if _, err := dev.ReadAt(p, 0); err != nil {
		return false, fmt.Errorf("read the superblock of %s: %w", dev.Path, err)
	}
	const super, incompat, roCompat, lastOrphan, needsRecovery, orphanPresent = 1024, 0x60, 0x64, 0xe8, 4, 0x10000
	word := func(at int) uint32 { return binary.LittleEndian.Uint32(p[super+at:]) }
	return word(incompat)&needsRecovery == 0 && word(roCompat)&orphanPresent == 0 && word(lastOrphan) == 0, nil
}

// debugfsLimit bounds readExt4Attribute.
const debugfsLimit = time.Minute

// readExt4Attribute needs no mount. debugfs exits with 0 whatever happens, so only its words tell.
func readExt4Attribute(ctx context.Context, dev *device.Device, name string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, debugfsLimit)
	defer cancel()
	var complaint strings.Builder
	cmd := exec.CommandContext(ctx, "debugfs", "-c", "-R", "ea_get -V / "+name, "--", dev.Path) // -c: read-only
	cmd.Env, cmd.Stderr = append(os.Environ(), "LC_ALL=C"), &complaint
	out, err := cmd.Output()
	switch {
	case err != nil:
		return nil, fmt.Errorf("debugfs %s: %w", dev.Path, err)
	case len(out) > 0:
		return bytes.TrimSuffix(out, []byte("\n")), nil
	case strings.Contains(complaint.String(), "key not found"):
		return nil, unix.ENODATA
	}
	return nil, fmt.Errorf("debugfs %s: %.300q", dev.Path, complaint.String())
}

func readRootAttributes(dev *device.Device, fs Type, names []string) (map[string][]byte, error) {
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
	return readEach(names, func(name string) ([]byte, error) {
		buf := make([]byte, MaxXattr)
		n, err := getXattr(tree, name, buf)
		if err != nil {
			return nil, err
		}
		return buf[:n:n], nil
	})
}
