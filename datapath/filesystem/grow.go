package filesystem

import (
	"errors"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem/ext4grow"
)

const (
	iocXFSGeometry = 0x80705864 // XFS_IOC_FSGEOMETRY_V1
	iocXFSGrow     = 0x4010586e // XFS_IOC_FSGROWFSDATA
	iocGetLabel    = 0x81009431 // FS_IOC_GETFSLABEL
	iocSetLabel    = 0x41009432 // FS_IOC_SETFSLABEL
)

// xfsGeometry is struct xfs_fsop_geom_v1.
type xfsGeometry struct {
	blockSize    uint32
	_            uint32
	groupBlocks  uint32
	groups       uint32
	_            uint32
	sectorSize   uint32
	inodeSize    uint32
	inodePercent uint32
	blocks       int64
	_            [52]byte
	flags        uint32
	_            [16]byte
}

// xfsMinGroup is XFS_MIN_AG_BLOCKS, the size of the smallest allocation group.
const xfsMinGroup = 64

func (m *Mount) rootIoctl(request uintptr, arg unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, m.root.Fd(), request, uintptr(arg)); errno != 0 {
		return errno
	}
	return nil
}

// Grow extends the file system to size bytes, less a remainder that is too small for a group of
// blocks. It never shrinks it and moves no data. On success the superblock on the device has the
// new size. The caller makes one call at a time. ext4Socket is passed to ext4grow.Grow.
func (m *Mount) Grow(size int64, ext4Socket string) (err error) {
	switch blocks := (size &^ (alignment - 1)) / m.block; {
	case m.fs == XFS:
		err = m.growXFS(blocks)
	case blocks*m.block > m.Size():
		err = ext4grow.Grow(m.root, blocks, ext4Socket)
	}
	return errors.Join(err, m.refreshSize()) // a failed call may have added some groups
}

func (m *Mount) growXFS(blocks int64) error {
	var now xfsGeometry
	if err := m.rootIoctl(iocXFSGeometry, unsafe.Pointer(&now)); err != nil {
		return err
	}
	if rest := blocks % int64(now.groupBlocks); rest < xfsMinGroup {
		blocks -= rest
	}
	if blocks > now.blocks {
		request := struct {
			blocks       int64
			inodePercent uint32
		}{blocks, now.inodePercent}
		if err := m.rootIoctl(iocXFSGrow, unsafe.Pointer(&request)); err != nil {
			return err
		}
	}
	// The new size is only in the log, where other nodes do not see it. Setting the label writes
	// the superblock at once, and unlike a freeze holds no I/O.
	var label [256]byte
	if err := m.rootIoctl(iocGetLabel, unsafe.Pointer(&label)); err != nil {
		return err
	}
	return m.rootIoctl(iocSetLabel, unsafe.Pointer(&label))
}

// refreshSize reads the file system's size from the superblock on the device.
func (m *Mount) refreshSize() error {
	size, err := checkFits(m.dev, m.fs)
	if err == nil {
		m.size.Store(size)
	}
	return err
}
