package filesystem

import (
	"fmt"
	"math"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// struct fiemap and struct fiemap_extent of linux/fiemap.h.
type fiemapHeader struct {
	start, length  uint64
	flags, mapped  uint32
	count, reserve uint32
}

type fiemapExtent struct {
	logical, physical, length uint64
	_                         [2]uint64
	flags                     uint32
	_                         [3]uint32
}

const (
	iocFiemap = 0xc020660b // FS_IOC_FIEMAP
	pageLen   = 512        // extents per call

	flagSync = 1 // FIEMAP_FLAG_SYNC

	extentUnwritten = 0x800
	extentShared    = 0x2000
	// Unknown, delalloc, encoded, encrypted, not aligned, inline, tail: no plain blocks behind
	// them.
	extentOpaque = 0x2 | 0x4 | 0x8 | 0x80 | 0x100 | 0x200 | 0x400
)

type fiemapPage struct {
	fiemapHeader
	extents [pageLen]fiemapExtent
}

// fiemapPages keeps the pages off the stack, which would have to grow in the new goroutine of each first write.
var fiemapPages sync.Pool

// Extents writes back the file's dirty pages and returns the extents of r, without holes. The first
// and the last may reach beyond r.
func Extents(f *os.File, r layout.Range) ([]layout.Extent, error) {
	extents, _, err := FirstExtents(f, r, math.MaxInt)
	return extents, err
}

// FirstExtents is like Extents, but stops after limit extents, which bounds its time. front is the
// part of r that they describe.
//
// Only a call that lists nothing proves that the rest of r is a hole. If a metadata read fails after the first extent,
// Linux 6.1 and other kernels since 5.15 drop the error and set FIEMAP_EXTENT_LAST on the previous extent. A caller
// that trusted the flag would copy, clone or grant the remaining data as zeroes. A call that starts at the unreadable
// extent does report the error. TestDiskErrors in package coordinator fails each read in turn.
func FirstExtents(f *os.File, r layout.Range, limit int) (out []layout.Extent, front layout.Range, err error) {
	page, ok := fiemapPages.Get().(*fiemapPage)
	if !ok {
		page = new(fiemapPage)
	}
	defer fiemapPages.Put(page)
	for at := r.Off; at < r.End(); {
		if len(out) >= limit {
			return out, layout.Range{Off: r.Off, Len: at - r.Off}, nil
		}
		count := uint32(min(pageLen, limit-len(out)))
		page.fiemapHeader = fiemapHeader{start: uint64(at), length: uint64(r.End() - at), flags: flagSync, count: count}
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), iocFiemap, uintptr(unsafe.Pointer(page)))
		if errno == unix.EINTR {
			continue
		}
		if (errno == unix.EFBIG || errno == unix.EINVAL) && len(out) > 0 && endsBy(f, at) {
			break // the last extent ends at the file system's size limit, where FIEMAP refuses to start
		}
		if errno != 0 {
			return nil, front, fmt.Errorf("read extents: %w", errno)
		}
		if page.mapped == 0 {
			break
		}
		for _, e := range page.extents[:page.mapped] {
			out = append(out, extentOf(e))
		}
		last := page.extents[page.mapped-1]
		at = int64(last.logical + last.length)
	}
	return out, r, nil
}

// endsBy reports whether the file is known to have no byte at or after off.
func endsBy(f *os.File, off int64) bool {
	info, err := f.Stat()
	return err == nil && info.Size() <= off
}

// MappedExtents returns the number of entries in the block map of a file on XFS, in constant time.
func MappedExtents(f *os.File) (int, error) {
	x, err := getFsxattr(f)
	return int(x.nextents), err
}

func extentOf(e fiemapExtent) layout.Extent {
	out := layout.Extent{FileOff: int64(e.logical), DevOff: int64(e.physical), Len: int64(e.length), State: layout.Written}
	switch {
	case e.flags&extentOpaque != 0:
		out.State, out.DevOff = layout.Withheld, 0
	case e.flags&extentUnwritten != 0:
		out.State = layout.Unwritten
	case e.flags&extentShared != 0:
		out.State = layout.Shared
	}
	return out
}

// iocMoveExt is EXT4_IOC_MOVE_EXT, with struct move_extent; offsets and lengths in blocks.
const iocMoveExt = 0xc028660f

type moveExtent struct {
	_, donor                    uint32
	from, donorFrom, len, moved uint64
}

// ExchangeBlocks makes ext4 move r of f, with its content, to the blocks that donor has there.
func (m *Mount) ExchangeBlocks(f, donor *os.File, r layout.Range) error {
	block := uint64(m.block)
	arg := moveExtent{donor: uint32(donor.Fd()), from: uint64(r.Off) / block, donorFrom: uint64(r.Off) / block, len: uint64(r.Len) / block}
	for arg.len > 0 {
		arg.moved = 0
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), iocMoveExt, uintptr(unsafe.Pointer(&arg)))
		if errno != 0 && errno != unix.EINTR {
			return fmt.Errorf("move extents: %w", errno)
		}
		if errno == 0 && arg.moved == 0 {
			break
		}
		arg.from, arg.donorFrom, arg.len = arg.from+arg.moved, arg.donorFrom+arg.moved, arg.len-min(arg.len, arg.moved)
	}
	return nil
}
