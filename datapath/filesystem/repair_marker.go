package filesystem

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// A repair marker is a file that shows whether xfs_repair has written to the volume, whoever ran it.
//
// The marker has XFS's reflink flag and no blocks. The kernel keeps that flag, and a check accepts it. But every run of
// xfs_repair that may write clears the flag of each file that shares no block. TestRepairMarker shows both. No system
// call of Linux 6.1 reports the flag, so it is read from the device.

// SetRepairMarker makes the file at p a repair marker. It needs no data block, and is durable with the next commit.
func (m *Mount) SetRepairMarker(p string) error {
	f, err := m.Open(p, unix.O_CREAT|unix.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	if err = f.Truncate(2 * m.block); err == nil {
		err = CloneRange(int(f.Fd()), m.block, int(f.Fd()), layout.Range{Len: m.block})
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("set the repair marker %s: %w", p, err)
	}
	return nil
}

// RepairedSince reports whether xfs_repair has written to the volume since the marker at p was set. The marker must have
// been set before this mount: only an unmount or the replay of the log is sure to have written its inode.
func (m *Mount) RepairedSince(p string) (bool, error) {
	f, err := m.Open(p, unix.O_PATH, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = f.Close() }()
	var st unix.Statx_t
	if err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_INO|unix.STATX_SIZE, &st); err != nil {
		return false, err
	}
	if int64(st.Size) != 2*m.block { // the log was discarded, and the name leads to an earlier file of that inode
		return true, nil
	}
	stored, err := m.readInode(st.Ino)
	if err != nil {
		return false, fmt.Errorf("read the repair marker %s: %w", p, err)
	}
	flagged, ok := xfsReflinkFlag(stored, st.Ino)
	if !ok {
		return false, fmt.Errorf("read the repair marker %s: inode %d is not on the device: %w", p, st.Ino, unix.EIO)
	}
	return !flagged, nil
}

// xfsReflinkFlag returns the reflink flag in p, if p begins with that inode.
func xfsReflinkFlag(p []byte, inode uint64) (flagged, ok bool) {
	const versionAt, flagsAt, numberAt, reflink = 4, 120, 152, 1 << 1
	if len(p) < numberAt+8 || string(p[:2]) != "IN" || p[versionAt] < 3 || binary.BigEndian.Uint64(p[numberAt:]) != inode {
		return false, false
	}
	return binary.BigEndian.Uint64(p[flagsAt:])&reflink != 0, true
}
