package filesystem

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// findDataBuffer is the size of FindData's reads, and a multiple of every block size.
const findDataBuffer = 64 << 10

// FindData returns the first run of allocated bytes in r that are not all zero, from its first byte other than zero
// on. The result is empty if all of r reads as zeroes or lies beyond the file's end. It stops when active returns an
// error.
//
// It uses NextData and reads, which the kernel implements apart from FIEMAP. It may move the offset of f.
func (m *Mount) FindData(f *os.File, r layout.Range, active func() error) (layout.Range, error) {
	for at := r.Off; at < r.End(); {
		if err := active(); err != nil {
			return layout.Range{}, err
		}
		start, err := NextData(f, layout.Range{Off: at, Len: r.End() - at})
		if err != nil || start >= r.End() {
			return layout.Range{}, err
		}
		// Allocated blocks may hold zeroes, and SEEK_DATA also stops at a cached page of an unwritten extent.
		next, found, err := m.skipZeroes(f, layout.Range{Off: start, Len: r.End() - start})
		if err != nil {
			return layout.Range{}, err
		}
		if found {
			return dataRun(f, layout.Range{Off: next, Len: r.End() - next})
		}
		at = next
	}
	return layout.Range{}, nil
}

// skipZeroes reads the start of r. It returns the offset of the first byte other than zero, or else where to go on.
func (m *Mount) skipZeroes(f *os.File, r layout.Range) (next int64, found bool, err error) {
	window := r.Align(m.block)
	buf := AlignedBuffer(int(min(window.Len, findDataBuffer)))
	n, err := unix.Pread(int(f.Fd()), buf, window.Off)
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Pread(int(f.Fd()), buf, window.Off)
	}
	if err != nil {
		return 0, false, fmt.Errorf("read at offset %d: %w", window.Off, err)
	}
	read := r.Intersect(layout.Range{Off: window.Off, Len: int64(n)})
	if read.Len <= 0 { // the file has become shorter
		return r.End(), false, nil
	}
	if i := slices.IndexFunc(buf[read.Off-window.Off:][:read.Len], func(b byte) bool { return b != 0 }); i >= 0 {
		return read.Off + int64(i), true, nil
	}
	return read.End(), false, nil
}

// dataRun cuts r, whose first byte is data, at its first hole or the file's end.
func dataRun(f *os.File, r layout.Range) (layout.Range, error) {
	info, err := f.Stat()
	if err != nil {
		return layout.Range{}, err
	}
	end, err := seekWithin(f, r, unix.SEEK_HOLE)
	if err != nil {
		return layout.Range{}, err
	}
	r.Len = min(r.Len, max(min(end, info.Size())-r.Off, 1)) // the byte may have been unmapped meanwhile
	return r, nil
}

// ConfirmZeroes is the second check of a range for which FIEMAP has listed no data. Call it before relying on that to
// drop the range's content. The range must not change meanwhile.
func (m *Mount) ConfirmZeroes(f *os.File, r layout.Range) error {
	data, err := m.FindData(f, r, func() error { return nil })
	if err == nil && data.Len > 0 {
		return fmt.Errorf("%w: the file has data at offset %d, but its extent map shows none", unix.EIO, data.Off)
	}
	return err
}
