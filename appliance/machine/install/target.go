package install

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sys/unix"

	"lunar/appliance/internal/program"
	"lunar/appliance/machine/firstboot"
)

// targetDisk is the open disk. All access uses its descriptor, so a disk that takes over the name is never written.
type targetDisk struct {
	*os.File
	settings firstboot.Installation
}

// openTarget opens a disk, unless the disk is in use or its content has changed since the scan.
func openTarget(d disk, settings firstboot.Installation) (*targetDisk, error) {
	// O_EXCL fails while the kernel uses the disk or a partition. mke2fs needs that claim later, so it is not kept.
	claim, err := os.OpenFile(d.path, os.O_RDONLY|unix.O_EXCL, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = claim.Close() }()
	file, err := os.OpenFile(d.path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	head := make([]byte, headSize)
	if _, err = file.ReadAt(head, 0); err == nil && xxhash.Sum64(head) != d.headSum {
		err = errChanged
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return &targetDisk{file, settings}, nil
}

var errChanged = errors.New("the disk has changed since it was listed")

func (t *targetDisk) flush() error {
	if err := t.Sync(); err != nil {
		return err
	}
	err := unix.IoctlSetInt(int(t.Fd()), unix.BLKFLSBUF, 0)
	if errors.Is(err, unix.ENOTTY) { // a regular file
		return unix.Fadvise(int(t.Fd()), 0, 0, unix.FADV_DONTNEED)
	}
	return err
}

// inheritedDisk is the path of the disk in a program that targetDisk.run starts.
const inheritedDisk = "/proc/self/fd/3"

func (t *targetDisk) run(ctx context.Context, name string, args ...string) ([]byte, error) {
	return program.Runner{Files: []*os.File{t.File}}.Output(ctx, name, args...)
}

// formatState makes /var with only the settings in it. The initrd adds the rest at the first boot. The kernel does
// not know the partition yet, so the tools get its offset.
func (t *targetDisk) formatState(ctx context.Context, state partition) (err error) {
	tree, err := os.MkdirTemp("", "lunar-state")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tree)) }()
	folder := filepath.Join(tree, strings.TrimPrefix(firstboot.DefaultState, "/var"))
	if err := os.MkdirAll(filepath.Dir(folder), 0o755); err != nil {
		return err
	}
	if err := t.settings.Store(folder); err != nil {
		return err
	}
	offset := "offset=" + strconv.FormatInt(state.offset(), 10)
	if _, err := t.run(ctx, "mke2fs", "-q", "-F", "-t", "ext4", "-b", "4096", "-L", stateLabel, "-m", "2", "-d", tree,
		"-E", "nodiscard,lazy_itable_init,"+offset, inheritedDisk,
		fmt.Sprintf("%dk", state.Size*sectorSize>>10)); err != nil {
		return err
	}
	if err := t.flush(); err != nil {
		return err
	}
	return t.verifyState(ctx, inheritedDisk+"?"+offset, os.DirFS(tree))
}

// verifyState checks the file system, and compares its files with the tree.
func (t *targetDisk) verifyState(ctx context.Context, fileSystem string, tree fs.FS) error {
	if _, err := t.run(ctx, "e2fsck", "-f", "-n", fileSystem); err != nil {
		return err
	}
	return fs.WalkDir(tree, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		want, err := fs.ReadFile(tree, path)
		if err != nil {
			return err
		}
		got, err := t.run(ctx, "debugfs", "-R", "cat /"+path, fileSystem)
		if err == nil && !bytes.Equal(got, want) {
			return fmt.Errorf("the disk is faulty: %s differs from what was written", path)
		}
		return err
	})
}

func run(ctx context.Context, name string, args ...string) ([]byte, error) {
	return program.Runner{}.Output(ctx, name, args...)
}
