package filesystem

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// SEEK_DATA and SEEK_HOLE take no end. The kernel walks all extents up to the answer, without giving up the processor.
// In a fragmented, preallocated image of 1 TiB, one such call takes seconds: each first write after a snapshot would
// wait that long, and the node could miss its lease. So XFS is asked for its block map, a bounded number of extents at
// a time. Like SEEK_DATA, that call shares no loop with FIEMAP, and it reports every error.

// blockMapEntry is struct getbmapx of xfs_fs.h, which counts in sectors. The first entry of a call is the request.
type blockMapEntry struct {
	offset, block, length int64
	count, entries        int32
	inFlags, outFlags     int32
	_                     [2]int32
}

const (
	iocGetBlockMap    = 0xc0205838 // XFS_IOC_GETBMAPX
	blockMapAllStates = 0x4 | 0x8  // BMV_IF_PREALLOC, BMV_IF_DELALLOC
	blockMapUnwritten = 0x1        // BMV_OF_PREALLOC
	blockMapHole      = -1
	maxXFSBlock       = 64 << 10
	// firstBlockMapLen is small, since each written extent that is listed may cost a read of its reference count.
	firstBlockMapLen = 4
)

// NextData returns the first offset in r at which f may have data, or else the end of r.
func NextData(f *os.File, r layout.Range) (int64, error) { return seekWithin(f, r, unix.SEEK_DATA) }

// seekWithin is SEEK_DATA or SEEK_HOLE up to the end of r. On XFS its cost does not depend on the extents outside r.
func seekWithin(f *os.File, r layout.Range, whence int) (int64, error) {
	next, err := seekInBlockMap(f, r, whence == unix.SEEK_DATA)
	if errors.Is(err, unix.ENOTTY) { // ext4
		next, err = unix.Seek(int(f.Fd()), r.Off, whence)
		if errors.Is(err, unix.ENXIO) && whence == unix.SEEK_DATA {
			return r.End(), nil
		}
	}
	if err != nil {
		return 0, fmt.Errorf("seek in the block map: %w", err)
	}
	return min(next, r.End()), nil
}

func seekInBlockMap(f *os.File, r layout.Range, wantData bool) (int64, error) {
	if err := writeBackDirtyPages(f, r.Off); err != nil {
		return 0, err
	}
	// The kernel may end its list one block before the end of an unaligned range, and then lists the rest of the file's
	// last extent as a hole. A search for data has stopped at that extent by then.
	end := r.End()
	if !wantData {
		end += maxXFSBlock
	}
	at := r.Off
	for count := firstBlockMapLen; at < r.End(); count = min(8*count, pageLen) {
		entries, err := readBlockMap(f, layout.Range{Off: at, Len: end - at}, count)
		if err != nil {
			return 0, err
		}
		from := at
		for _, e := range entries {
			if isData := e.block != blockMapHole && e.outFlags&blockMapUnwritten == 0; isData == wantData {
				return at, nil
			}
			at = max(at, (e.offset+e.length)*layout.Sector)
		}
		if at == from { // beyond the last extent and the end of the file
			break
		}
	}
	if wantData {
		return r.End(), nil
	}
	return at, nil
}

// readBlockMap lists up to count extents and holes from the start of r, without gaps.
func readBlockMap(f *os.File, r layout.Range, count int) ([]blockMapEntry, error) {
	r = r.Align(layout.Sector)
	call := make([]blockMapEntry, 1+count)
	call[0] = blockMapEntry{
		offset: r.Off / layout.Sector, length: r.Len / layout.Sector, count: int32(len(call)), inFlags: blockMapAllStates,
	}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), iocGetBlockMap, uintptr(unsafe.Pointer(&call[0]))); errno != 0 {
		return nil, errno
	}
	return call[1:][:call[0].entries], nil
}

// writeBackDirtyPages makes buffered writes show in the block map, by a FIEMAP of one byte that lists nothing.
// Unlike sync_file_range, that leaves a write error for the next fsync of f to report. It also fails if the
// file system is shut down, which reading the block map does not.
func writeBackDirtyPages(f *os.File, off int64) error {
	call := fiemapHeader{start: uint64(off), length: 1, flags: flagSync}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), iocFiemap, uintptr(unsafe.Pointer(&call)))
	if errno != 0 && !endsBy(f, off) { // FIEMAP refuses to start at the size limit of ext4
		return errno
	}
	return nil
}

// SeekData returns the first offset from off on at which f may have data, or layout.MaxSize if there is none. It is for
// files without long runs of unwritten extents. Images need NextData.
func SeekData(f *os.File, off int64) (int64, error) {
	next, err := unix.Seek(int(f.Fd()), off, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return layout.MaxSize, nil
	}
	if err != nil {
		return 0, fmt.Errorf("seek data: %w", err)
	}
	return next, nil
}
