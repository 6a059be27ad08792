package filesystem

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

// ErrOtherWriter means that another machine has written to the device during this mount.
var ErrOtherWriter = errors.New("another machine is writing to it")

// WriteBack moves all changes from the log to their places, where PeekAttributes sees them. It then calls wait, and
// returns ErrOtherWriter if the superblock or XFS's root folder was overwritten meanwhile. After that, or if it cannot
// tell, the mount writes nothing more.
//
// No file may be open for writing. It remounts instead of freezing, because a freeze would outlive a killed process.
func (m *Mount) WriteBack(wait func()) error {
	if err := m.remount("ro"); err != nil {
		return err
	}
	overwritten, err := m.isOverwrittenDuring(wait)
	if overwritten || errors.Is(err, unix.EUCLEAN) { // the superblock was valid at the mount
		err = ErrOtherWriter
	}
	switch {
	case err == nil:
		return m.remount("rw")
	case m.fs == XFS: // it would write its superblock at the unmount, although it is read-only
		return errors.Join(err, m.Shutdown())
	default: // a read-only ext4 writes nothing more, whereas its shutdown writes the journal's superblock
		return err
	}
}

func (m *Mount) isOverwrittenDuring(wait func()) (bool, error) {
	before, err := m.readRoot()
	if err != nil {
		return false, err
	}
	wait()
	after, err := m.readRoot()
	if err != nil {
		return false, err
	}
	root := ExtentMap{mount: m, file: m.root}
	return !bytes.Equal(before, after) || m.fs == XFS && root.isDirty(), nil
}

func (m *Mount) remount(mode string) error {
	ctxFd, err := unix.Fspick(int(m.tree.Fd()), "", unix.FSPICK_EMPTY_PATH|unix.FSPICK_CLOEXEC)
	if err == nil {
		defer func() { _ = unix.Close(ctxFd) }()
		err = unix.FsconfigSetFlag(ctxFd, mode)
	}
	if err == nil {
		err = unix.FsconfigReconfigure(ctxFd)
	}
	if err != nil {
		return fmt.Errorf("remount %s %s: %w", m.dev.Path, mode, err)
	}
	return nil
}

// readRoot returns the device's first block, followed on XFS by the root folder's inode.
func (m *Mount) readRoot() ([]byte, error) {
	first := AlignedBuffer(alignment)
	if _, err := m.dev.ReadAt(first, 0); err != nil || m.fs != XFS {
		return first, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(int(m.root.Fd()), &st); err != nil {
		return nil, err
	}
	inode, err := m.readInode(st.Ino)
	return append(first, inode...), err
}

// logStateLimit bounds the search for the end of XFS's log.
const logStateLimit = time.Minute

// HasDirtyLog reports whether the file system on dev was not unmounted, so that another machine may be using it.
// It writes nothing.
func HasDirtyLog(ctx context.Context, dev *device.Device) (bool, error) {
	fs, err := detectType(dev)
	if err != nil {
		return false, err
	}
	if fs == Ext4 {
		clean, err := isExt4Clean(dev)
		return err == nil && !clean, err
	}
	if err := dropDeviceCache(dev); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, logStateLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, "xfs_logprint", "-t", "--", dev.Path)
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.StdoutPipe()
	if err != nil {
		return false, err
	}
	if err := cmd.Start(); err != nil {
		return false, err
	}
	defer func() { // it would go on to print every transaction
		cancel()
		_ = cmd.Wait()
	}()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if _, state, found := strings.Cut(lines.Text(), "state: "); found {
			return state != "<CLEAN>", nil
		}
	}
	return false, fmt.Errorf("xfs_logprint cannot find the end of the log on %s", dev.Path)
}
