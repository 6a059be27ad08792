package filesystem

import (
	"fmt"
	"math"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// fsmap is struct fsmap of linux/fsmap.h.
type fsmap struct {
	device, flags                   uint32
	physical, owner, offset, length uint64
	_                               [3]uint64
}

// fsmapPage is struct fsmap_head with its records.
type fsmapPage struct {
	_              [2]uint32
	count, entries uint32
	_              [6]uint64
	low, high      fsmap
	records        [256]fsmap
}

const (
	iocGetFsmap = 0xc0c0583b // FS_IOC_GETFSMAP

	fsmapSpecialOwner = 0x10
	fsmapLast         = 0x20
	fsmapOwnerFree    = 1
)

// FreeSpace returns the parts of a range of the device that the file system has not allocated. Volumes have no reverse
// mappings, so the kernel cannot tell who owns the rest.
func (m *Mount) FreeSpace(r layout.Range) (layout.Ranges, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(m.root.Fd()), &st); err != nil {
		return nil, err
	}
	page := new(fsmapPage)
	page.count = uint32(len(page.records))
	page.low = fsmap{device: uint32(st.Dev), physical: uint64(r.Off)}
	page.high = fsmap{
		device: uint32(st.Dev), physical: uint64(r.End()),
		flags: math.MaxUint32, owner: math.MaxUint64, offset: math.MaxUint64,
	}
	var free layout.Ranges
	for r.Off < m.Size() {
		if err := m.rootIoctl(iocGetFsmap, unsafe.Pointer(page)); err != nil {
			return nil, fmt.Errorf("list the free space of %s: %w", m.dev.Path, err)
		}
		for _, e := range page.records[:page.entries] {
			if e.flags&fsmapSpecialOwner != 0 && e.owner == fsmapOwnerFree {
				free = free.Append(layout.Range{Off: int64(e.physical), Len: int64(e.length)})
			}
			page.low = e
		}
		if page.entries == 0 || page.low.flags&fsmapLast != 0 || page.low.physical+page.low.length >= uint64(r.End()) {
			break
		}
	}
	return free.Union(layout.Span(m.Size(), r.End())).Intersect(layout.Span(r.Off, r.End())), nil
}
