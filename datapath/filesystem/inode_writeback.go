package filesystem

import (
	"context"
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"
)

// XFS cannot reuse its log beyond the oldest change that it has not written back, and cannot write back an inode while
// its extent map is being read. So a file that was changed shortly before a long read would stop every transaction of
// the volume, as soon as the log is full. fsync does not help: it only commits the change to the log. Of the calls that
// force a writeback, a freeze and a remount stop all writes, and the others are optional or affect the whole host.
//
// XFS writes back by itself when the log is three quarters full, and every 30 s, or every second after
// ShortenLogReplay. A long read waits for that, and recognizes it by the change time of the inode on the disk.

const (
	writebackPoll  = 100 * time.Millisecond
	writebackLimit = 65 * time.Second // two of XFS's default intervals
)

// AwaitWriteback waits until the file's inode on the disk is up to date. It also returns nil after writebackLimit, if
// the disk does not tell, or if the map is in memory already. The caller has called Sync, and keeps changes away.
func (x *ExtentMap) AwaitWriteback(ctx context.Context) error {
	tick := time.NewTicker(writebackPoll)
	defer tick.Stop()
	for began := time.Now(); x.isDirty() && !x.InMemory() && time.Since(began) < writebackLimit; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// isDirty reports whether the inode on the disk is known to be older than the kernel's.
func (x *ExtentMap) isDirty() bool {
	var st unix.Statx_t
	if unix.Statx(int(x.file.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_INO|unix.STATX_CTIME, &st) != nil {
		return false
	}
	stored, err := x.mount.readInode(st.Ino)
	if err != nil {
		return false
	}
	changed, ok := xfsChangeTime(stored, st.Ino)
	return ok && !changed.Equal(time.Unix(st.Ctime.Sec, int64(st.Ctime.Nsec)))
}

// readInode returns the bytes of the device that begin with an inode of XFS. They lack the changes that are only logged.
func (m *Mount) readInode(inode uint64) ([]byte, error) {
	p := AlignedBuffer(alignment)
	if _, err := m.dev.ReadAt(p, 0); err != nil {
		return nil, err
	}
	off, ok := xfsInodeOffset(p, inode)
	if !ok {
		return nil, unix.EUCLEAN
	}
	if _, err := m.dev.ReadAt(p, off-off%alignment); err != nil {
		return nil, err
	}
	return p[off%alignment:], nil
}

// xfsInodeOffset returns where an inode lies on the device, given the superblock. An inode's number consists of its
// allocation group, its block in that group, and its index in that block.
func xfsInodeOffset(super []byte, inode uint64) (off int64, ok bool) {
	const groupBlocksAt, blockBitsAt, inodeBitsAt, indexBitsAt, groupBitsAt = 84, 120, 122, 123, 124
	if len(super) <= groupBitsAt || string(super[:4]) != "XFSB" {
		return 0, false
	}
	index := inode & (1<<super[indexBitsAt] - 1)
	inode >>= super[indexBitsAt]
	group := inode >> super[groupBitsAt]
	block := group*uint64(binary.BigEndian.Uint32(super[groupBlocksAt:])) + inode&(1<<super[groupBitsAt]-1)
	off = int64(block<<super[blockBitsAt] + index<<super[inodeBitsAt])
	return off, off >= 0
}

// xfsChangeTime returns the change time in p, if p begins with that inode.
func xfsChangeTime(p []byte, inode uint64) (changed time.Time, ok bool) {
	const versionAt, changedAt, flagsAt, numberAt, bigTime = 4, 48, 120, 152, 1 << 3
	if len(p) < numberAt+8 || string(p[:2]) != "IN" {
		return changed, false
	}
	stamp := binary.BigEndian.Uint64(p[changedAt:])
	if p[versionAt] >= 3 {
		if binary.BigEndian.Uint64(p[numberAt:]) != inode {
			return changed, false
		}
		if binary.BigEndian.Uint64(p[flagsAt:])&bigTime != 0 { // nanoseconds since the earliest time of 32 bits
			return time.Unix(int64(stamp/1e9)-1<<31, int64(stamp%1e9)), true
		}
	}
	return time.Unix(int64(int32(stamp>>32)), int64(uint32(stamp))), true
}
