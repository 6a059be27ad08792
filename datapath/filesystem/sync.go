package filesystem

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

// Sync writes back all dirty data and metadata.
func (m *Mount) Sync() error { return unix.Syncfs(int(m.root.Fd())) }

// CommitUnsharing makes the end of every sharing durable that FIEMAP has shown so far. The other
// owner's change may not be, and a power failure would give it the blocks back. An fsync of the file
// does not cover that.
func (m *Mount) CommitUnsharing() error {
	if m.fs != XFS {
		return nil
	}
	_ = m.Sync() // it also reports other files' failed writes; if the log fails, XFS shuts down
	return CheckLog(m.root)
}

// SyncParent makes the folder that contains p durable.
func (m *Mount) SyncParent(p string) error {
	folder, err := m.OpenParent(p, false)
	if err != nil {
		return err
	}
	return errors.Join(SyncFile(folder), folder.Close())
}

// SyncFile makes all changes to f durable.
func SyncFile(f *os.File) error { return errors.Join(f.Sync(), CheckLog(f)) }

// SyncData makes f's content durable, and the metadata needed to read it.
func SyncData(f *os.File) error { return errors.Join(unix.Fdatasync(int(f.Fd())), CheckLog(f)) }

// noAttribute names an extended attribute that no file has.
const noAttribute = "trusted.lunar.none"

// CheckLog fails if the log has been aborted by a shutdown or a device error. Both file systems may
// report success for an fsync whose change was lost that way, for example when another fsync got
// the error. XFS is shut down then. ext4 reports it at the next transaction, so this starts one
// that changes nothing.
func CheckLog(f *os.File) error {
	var st unix.Statfs_t
	switch err := unix.Fstatfs(int(f.Fd()), &st); {
	case err == nil && st.Type == unix.XFS_SUPER_MAGIC:
		// This fails after a shutdown too. CheckRunning would queue behind all writes that allocate.
		return unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_TYPE, new(unix.Statx_t))
	case err != nil || st.Type != unix.EXT4_SUPER_MAGIC:
		return errors.Join(err, CheckRunning(f))
	}
	if err := unix.Fremovexattr(int(f.Fd()), noAttribute); errors.Is(err, unix.EIO) || errors.Is(err, unix.EROFS) {
		return fmt.Errorf("the file system's journal has shut down: %w", err)
	}
	return nil
}

// CheckRunning fails after a shutdown, without examining the log. Both file systems report a
// shutdown when asked for any attribute.
func CheckRunning(f *os.File) error {
	const anyAttribute = "trusted.lunar.key"
	if _, err := unix.Fgetxattr(int(f.Fd()), anyAttribute, nil); errors.Is(err, unix.EIO) {
		return err
	}
	return nil
}

// Probe checks that the file system is running and that its device can be read.
func (m *Mount) Probe() error {
	if err := m.alive(); err != nil {
		return err
	}
	return probeEnds(m.dev, m.Size())
}

// alive checks for a shutdown with operations that no cache can answer.
func (m *Mount) alive() error {
	if err := m.root.Sync(); err != nil {
		return fmt.Errorf("file system: %w", err)
	}
	f, err := m.Open(".", unix.O_TMPFILE|unix.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("file system: %w", err)
	}
	return f.Close()
}

// probeEnds reads the file system's first and last block, which also detects a device that has
// shrunk.
func probeEnds(dev *device.Device, end int64) error {
	p := AlignedBuffer(alignment)
	for _, off := range []int64{0, end - alignment} {
		if _, err := dev.ReadAt(p, off); err != nil {
			return fmt.Errorf("probe %s at %d: %w", dev.Path, off, err)
		}
	}
	return nil
}

// CrashPoint marks a step of a change at which a test may cut the power.
func (m *Mount) CrashPoint(name string) {
	if fn := m.hook.Load(); fn != nil && *fn != nil {
		(*fn)(name)
	}
}

// OnCrashPoint sets the function that CrashPoint calls. Tests call it while no change is running.
func (m *Mount) OnCrashPoint(fn func(step string)) { m.hook.Store(&fn) }
