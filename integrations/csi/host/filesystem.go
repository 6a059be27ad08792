package host

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	ext4 = "ext4"
	xfs  = "xfs"
)

// fsckGaveUp is set in e2fsck's exit status if errors are left.
const fsckGaveUp = 4

var fileSystems = map[string]struct {
	magic        string
	magicOffset  int
	minSize      int64
	mkfsFlags    []string
	mountOptions []string
}{
	ext4: {"\x53\xef", 1080, 16 << 20, []string{"-q", "-F", "-b", "4096", "-m", "0"}, nil},
	// A clone has the UUID of its source.
	xfs: {"XFSB", 0, 300 << 20, []string{"-q", "-s", "size=4096"}, []string{"nouuid"}},
}

// FileSystems returns the supported types, the one with the longer magic number first.
func FileSystems() []string { return []string{xfs, ext4} }

// MinSize returns the size of the smallest disk for a file system.
func MinSize(fsType string) int64 { return fileSystems[cmp.Or(fsType, ext4)].minSize }

// MountOptions holds the arguments of Mount.
type MountOptions struct {
	Type    string   // empty: what the device has, and ext4 for a blank one
	Flags   []string // as for mount -o
	Scratch string   // a folder for a temporary sparse file
}

// Mount mounts the device's file system at dir. It formats a device only if all of it reads as
// zeroes.
func (d Device) Mount(ctx context.Context, dir string, o MountOptions) error {
	fsType, err := d.ensureFileSystem(ctx, o)
	if err != nil {
		return err
	}
	if o.Type != "" && fsType != o.Type {
		return fmt.Errorf("%w: the volume holds %s, not %s", ErrRefused, fsType, o.Type)
	}
	if fsType == ext4 {
		// Exit statuses 1 to 3: errors were corrected.
		if err := runTool(ctx, []string{"e2fsck", "-p", d.Path()}, 1, 2, 3); exitStatus(err)&fsckGaveUp != 0 {
			return fmt.Errorf("%w: the file system is damaged: repair it as a Block volume: %w", ErrRefused, err)
		} else if err != nil {
			return err
		}
	}
	options := slices.Concat([]string{"defaults"}, fileSystems[fsType].mountOptions, o.Flags)
	return runTool(ctx, []string{"mount", "-t", fsType, "-o", strings.Join(options, ","), d.Path(), dir})
}

func (d Device) ensureFileSystem(ctx context.Context, o MountOptions) (string, error) {
	f, err := os.OpenFile(d.Path(), os.O_RDWR|os.O_EXCL|unix.O_DIRECT, 0)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	buffer, err := unix.Mmap(-1, 0, chunkSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_SHARED)
	if err != nil {
		return "", fmt.Errorf("allocate a buffer: %w", err)
	}
	defer func() { _ = unix.Munmap(buffer) }()
	formatter := diskFormatter{disk: scsiDisk{f}, size: d.Size(), buffer: buffer, scratch: o.Scratch}
	return formatter.ensure(ctx, cmp.Or(o.Type, ext4))
}

// GrowFileSystem extends the file system that is mounted at dir to the end of the device, unless
// the mount is read-only.
func (d Device) GrowFileSystem(ctx context.Context, dir string) error {
	var fs unix.Statfs_t
	switch err := unix.Statfs(dir, &fs); {
	case err != nil:
		return fmt.Errorf("%s: %w", dir, err)
	case fs.Flags&unix.ST_RDONLY != 0:
		return nil
	case fs.Type == unix.XFS_SUPER_MAGIC:
		return runTool(ctx, []string{"xfs_growfs", "-d", dir})
	}
	return runTool(ctx, []string{"resize2fs", d.Path()})
}
