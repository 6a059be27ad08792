package filesystem

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// iocTrim is FITRIM, with struct fstrim_range.
const iocTrim = 0xc0185879

type trimRange struct{ start, length, minimum uint64 }

// trimPiece is how much of the volume one FITRIM covers. It bounds how long I/O waits behind
// discards in the device.
const trimPiece = 1 << 30

// Trim discards the free blocks in n bytes at off, and returns the bytes that FITRIM reports.
func (m *Mount) Trim(off, n int64) (int64, error) {
	r := trimRange{start: uint64(off), length: uint64(n)}
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, m.root.Fd(), iocTrim, uintptr(unsafe.Pointer(&r)))
		switch errno {
		case 0:
			return int64(r.length), nil
		case unix.EINTR:
			continue
		case unix.EOPNOTSUPP:
			return 0, fmt.Errorf("%w: the device does not support TRIM (UNMAP, discard)", ErrUnsupported)
		}
		return 0, errno
	}
}

// TrimUnit returns the length to pass to Trim: 1 GiB, or an allocation group for XFS before Linux
// 6.10. That XFS discards all of each free extent that a call touches, so an extent of 1 TiB would
// be discarded a thousand times. No extent spans two groups.
func (m *Mount) TrimUnit() (int64, error) { return m.trimUnitOn(KernelRelease()) }

func (m *Mount) trimUnitOn(release string) (int64, error) {
	if m.fs != XFS || !trimsWholeExtents(release) {
		return trimPiece, nil
	}
	p := AlignedBuffer(4096)
	if _, err := m.dev.ReadAt(p, 0); err != nil {
		return 0, fmt.Errorf("read the superblock of %s: %w", m.dev.Path, err)
	}
	return cmp.Or(xfsGroupSize(p), trimPiece), nil
}

// xfsGroupSize returns sb_blocksize times sb_agblocks, big endian, of the superblock at 0.
func xfsGroupSize(p []byte) int64 {
	return int64(binary.BigEndian.Uint32(p[4:])) * int64(binary.BigEndian.Uint32(p[84:]))
}

// trimsWholeExtents reports whether a kernel's XFS discards beyond the given range. It assumes so
// for an unknown release.
func trimsWholeExtents(release string) bool {
	var major, minor int
	if _, err := fmt.Sscanf(release, "%d.%d", &major, &minor); err != nil {
		return true
	}
	return major < 6 || major == 6 && minor < 10
}

// KernelRelease returns the release of the running kernel, as `uname -r` prints it.
func KernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // cannot fail
	return unix.ByteSliceToString(u.Release[:])
}
