package filesystem

import (
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// ProbeReflink returns ErrUnsupported if the file system cannot share blocks. It tries that out until it
// has an answer, which holds for the mount.
func (m *Mount) ProbeReflink() error {
	m.reflinkMu.Lock()
	defer m.reflinkMu.Unlock()
	if m.reflinkKnown {
		return m.reflinkErr
	}
	err := m.cloneEmptyFile()
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = fmt.Errorf("%w: %s cannot share blocks: use a volume with XFS, made with reflink", ErrUnsupported, m.fs)
	} else if err != nil {
		return err
	}
	m.reflinkKnown, m.reflinkErr = true, err
	return err
}

func (m *Mount) cloneEmptyFile() error {
	from, err := m.Open(".", unix.O_TMPFILE|unix.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }()
	to, err := m.Open(".", unix.O_TMPFILE|unix.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = to.Close() }()
	return unix.IoctlFileClone(int(to.Fd()), int(from.Fd()))
}

// CloneRange makes the file to share, at off, the blocks that the file from has in r.
func CloneRange(to int, off int64, from int, r layout.Range) error {
	return unix.IoctlFileCloneRange(to, &unix.FileCloneRange{
		Src_fd: int64(from), Src_offset: uint64(r.Off), Src_length: uint64(r.Len), Dest_offset: uint64(off),
	})
}

// CloneOver is CloneRange to the same offset. The kernel reports a failure after a part of r as EINVAL, so the halves of r
// are tried for the cause. r begins with a block, and ends with a block or with source.
func (m *Mount) CloneOver(target, source *os.File, r layout.Range) error {
	err := CloneRange(int(target.Fd()), r.Off, int(source.Fd()), r)
	half := r.Len / m.block / 2 * m.block
	if !errors.Is(err, unix.EINVAL) || half == 0 {
		return err
	}
	if err := m.CloneOver(target, source, layout.Range{Off: r.Off, Len: half}); err != nil {
		return err
	}
	return m.CloneOver(target, source, layout.Range{Off: r.Off + half, Len: r.Len - half})
}

// RecordReflinkFlag must be called before XFS shares blocks of f, and when a file that is not open
// as an image is changed. XFS silently ignores ClearReflinkFlag while an inode is dirty, so such a
// file counts as flagged until the next mount.
func (m *Mount) RecordReflinkFlag(f *os.File) error {
	if m.fs != XFS {
		return nil
	}
	_, id, err := statx(int(f.Fd()), "")
	if err != nil {
		return err
	}
	m.flaggedMu.Lock()
	defer m.flaggedMu.Unlock()
	m.flagged[id] = struct{}{}
	return nil
}

// MayKeepReflinkFlag reports whether RecordReflinkFlag was called for the file.
func (m *Mount) MayKeepReflinkFlag(id protocol.ImageID) bool {
	m.flaggedMu.Lock()
	defer m.flaggedMu.Unlock()
	_, marked := m.flagged[id]
	return marked
}

// LacksReflinkFlag reports whether the file is known to have no reflink flag. Only Linux 6.14 and later
// tell: there XFS wants direct writes to a flagged file aligned to blocks.
func (m *Mount) LacksReflinkFlag(f *os.File) bool {
	const mask = unix.STATX_DIOALIGN | unix.STATX_DIO_READ_ALIGN
	var st unix.Statx_t
	err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, mask, &st)
	return err == nil && st.Mask&mask == mask && st.Dio_offset_align > 0 && int64(st.Dio_offset_align) < m.block
}

// ClearReflinkFlag asks XFS to clear the reflink flag of a file that shares no block. While the
// flag is set, XFS treats every write as a possible copy on write. f must come from Reopen, so that
// its times stay.
//
// XFS examines the whole file whatever range it is asked to unshare, and allocates that range. So
// this names a sector that is allocated according to l, or frees it afterwards.
func (m *Mount) ClearReflinkFlag(f *os.File, l *layout.Layout) error {
	const unshareRange = 0x40 // FALLOC_FL_UNSHARE_RANGE
	if m.fs != XFS || l.Size() == 0 {
		return nil
	}
	at, thin := int64(0), true
	for e := range l.All() {
		if e.State == layout.Written || e.State == layout.Unwritten {
			at, thin = e.FileOff, false
			break
		}
	}
	err := unix.Fallocate(int(f.Fd()), unshareRange|unix.FALLOC_FL_KEEP_SIZE, at, layout.Sector)
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		return nil // an XFS without reflink
	case err == nil && thin:
		return m.PunchHole(f, layout.Range{Off: at, Len: m.block})
	}
	return err
}

// LimitCopyOnWrite makes XFS set aside only the shared blocks that are written. By default it takes
// 32 blocks, and later writes to unshared blocks among them would move those too. An extent size
// hint has the same effect, and XFS removes it only from a file without blocks. wide is true if the
// file keeps either. It returns ErrInodeLocked if a hint has to change while the extent map is being read.
func (m *Mount) LimitCopyOnWrite(f *os.File) (wide bool, err error) {
	if m.fs != XFS {
		return false, nil
	}
	x, err := getFsxattr(f)
	if err != nil {
		return false, err
	}
	want := x
	want.xflags, want.cowextsize = x.xflags|flagCowExt, uint32(m.block)
	if x.nextents == 0 {
		want.xflags, want.extsize = want.xflags&^flagExtSize, 0
	}
	if want != x {
		// an XFS without reflink refuses it
		err = m.Unsealed(f, func() error { return UnlessLocked(f, func() error { return setFsxattr(f, want) }) })
		if errors.Is(err, ErrInodeLocked) && errors.Is(m.ProbeReflink(), ErrUnsupported) {
			err = nil
		}
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.EOPNOTSUPP) {
			return false, err
		}
		x, err = getFsxattr(f)
	}
	return int64(x.cowextsize) != m.block || int64(x.extsize) > m.block, err
}

// alwaysCOWSwitch exists in kernels with CONFIG_XFS_DEBUG. XFS reads it when it mounts.
var alwaysCOWSwitch = "/sys/fs/xfs/debug/always_cow"

// alwaysCOW reports whether the switch may be on.
func alwaysCOW() bool {
	value, err := os.ReadFile(alwaysCOWSwitch)
	return !errors.Is(err, os.ErrNotExist) && strings.TrimSpace(string(value)) != "0"
}

// AlwaysCopies reports whether the file system moves every block that is overwritten.
func (m *Mount) AlwaysCopies() bool { return m.alwaysCopies }

// struct fsxattr of linux/fs.h.
type fsxattr struct {
	xflags, extsize, nextents, projid, cowextsize uint32
	_                                             [8]byte
}

const (
	iocFsGetXattr = 0x801c581f
	iocFsSetXattr = 0x401c5820
	flagExtSize   = 0x00000800
	flagCowExt    = 0x00010000
)

// getFsxattr does not wait for the file's extent map.
func getFsxattr(f *os.File) (x fsxattr, err error) {
	err = withInode(f, func(record *inodeRecord) (err error) {
		if record != nil {
			x = record.hints
		} else {
			x, err = readFsxattr(f)
		}
		return err
	})
	return x, err
}

func readFsxattr(f *os.File) (x fsxattr, err error) {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), iocFsGetXattr, uintptr(unsafe.Pointer(&x))); errno != 0 {
		return x, fmt.Errorf("read the file's hints: %w", errno)
	}
	return x, nil
}

func setFsxattr(f *os.File, x fsxattr) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), iocFsSetXattr, uintptr(unsafe.Pointer(&x))); errno != 0 {
		return fmt.Errorf("set the file's hints: %w", errno)
	}
	return nil
}

// AwaitDeletions waits until XFS has freed the blocks of deleted files, which it does in the
// background. XFS_IOC_FREE_EOFBLOCKS waits for that; its filter here matches no file.
func (m *Mount) AwaitDeletions() error {
	const iocFreeEOFBlocks, byMinSize = 0x8080583a, 1 << 4
	arg := struct { // xfs_fs_eofblocks of xfs_fs.h
		version, flags uint32
		_              [4]uint32
		minSize        uint64
		_              [12]uint64
	}{version: 1, flags: byMinSize, minSize: math.MaxInt64}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, m.root.Fd(), iocFreeEOFBlocks, uintptr(unsafe.Pointer(&arg)))
	if errno != 0 {
		return fmt.Errorf("wait for deleted files: %w", errno)
	}
	return nil
}
