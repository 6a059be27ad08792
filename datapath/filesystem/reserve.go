package filesystem

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// XFS needs a few free blocks to punch a hole or to rename, in case a B-tree grows. A full volume
// would therefore refuse the calls that free space. XFS keeps a reserve pool of up to 8,192 blocks
// for other transactions; these calls get a part of it. The pool exists only in memory, and freed
// blocks refill it first.

const (
	reserveShare = 256 // blocks that are released from the pool for one try
	reserveTries = 3   // an allocation outside Allocate may take them first

	iocSetReserve = 0xc0105872 // XFS_IOC_SET_RESBLKS
	iocGetReserve = 0x80105873 // XFS_IOC_GET_RESBLKS
)

// reservePool is struct xfs_fsop_resblks of xfs_fs.h, in blocks.
type reservePool struct{ size, available uint64 }

// PunchHole frees the blocks of r, also on a full volume.
func (m *Mount) PunchHole(f *os.File, r layout.Range) error {
	return m.WithReserve(func() error { return punch(f, r) })
}

func punch(f *os.File, r layout.Range) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, r.Off, r.Len)
}

// Preallocate gives the holes of r unwritten blocks, and keeps the file's size. XFS may demand free space for all of r.
func Preallocate(f *os.File, r layout.Range) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, r.Off, r.Len)
}

// contestedSpace is the free space below which other files could take all that a punch has just freed.
const contestedSpace = 256 << 20

// PunchAndPreallocate is PunchHole for XFS that takes the freed space back before a caller of Allocate can get it. It
// may leave a hole, above all if r has shared blocks, which a punch does not free.
func (m *Mount) PunchAndPreallocate(f *os.File, r layout.Range) error {
	replace := func() error {
		before := m.FreeBytes()
		if err := punch(f, r); err != nil {
			return err
		}
		if m.FreeBytes()-before < r.Len/2 {
			return nil
		}
		if err := Preallocate(f, r); !errors.Is(err, unix.ENOSPC) {
			return err
		}
		return nil
	}
	if m.FreeBytes() < contestedSpace {
		if err := m.tryWithReserve(replace); !errors.Is(err, unix.ENOSPC) {
			return err
		}
	}
	return m.WithReserve(replace)
}

// Allocate calls write, which may allocate blocks, and keeps it from those of WithReserve.
func (m *Mount) Allocate(write func()) {
	m.reserveMu.RLock()
	defer m.reserveMu.RUnlock()
	write()
}

// WithReserve calls free, a step towards more free space. If the volume is too full for that, it
// calls it again with blocks of the reserve pool. free must not wait for a caller of Allocate.
//
// Once free has succeeded, WithReserve returns nil. Callers take an error to mean that nothing has changed: a snapshot
// chain would keep the old name of a renamed layer, and then delete the file with the new name as garbage.
func (m *Mount) WithReserve(free func() error) error {
	err := free()
	for try := 0; try < reserveTries && m.fs == XFS && errors.Is(err, unix.ENOSPC); try++ {
		err = m.tryWithReserve(free)
	}
	return err
}

func (m *Mount) tryWithReserve(free func() error) error {
	m.reserveMu.Lock()
	defer m.reserveMu.Unlock()
	var pool reservePool
	if err := m.reserveControl(iocGetReserve, &pool); err != nil {
		return errors.Join(unix.ENOSPC, err)
	}
	if pool.available < pool.size/2+reserveShare { // XFS needs the rest to complete writes
		return free()
	}
	if err := m.reserveControl(iocSetReserve, &reservePool{size: pool.available - reserveShare}); err != nil {
		return errors.Join(unix.ENOSPC, err)
	}
	// XFS restores the pool's size even if it reports that it cannot refill the pool yet. The other errors mean that
	// the mount accepts no more changes.
	defer func() { _ = m.reserveControl(iocSetReserve, &pool) }()
	return free()
}

func (m *Mount) reserveControl(request uintptr, pool *reservePool) error {
	if err := m.rootIoctl(request, unsafe.Pointer(pool)); err != nil {
		return fmt.Errorf("reserve pool: %w", err)
	}
	return nil
}
