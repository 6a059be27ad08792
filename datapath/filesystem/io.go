package filesystem

import (
	"errors"
	"fmt"
	"io"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// alignment is the address alignment of buffers made for direct I/O.
const alignment = 4096

// zeroes is the source buffer of writeZeroes. It must not be modified.
var zeroes = AlignedBuffer(1 << 20)

// AlignedBuffer returns a zeroed buffer for direct I/O.
func AlignedBuffer(n int) []byte {
	b := make([]byte, n+alignment)
	shift := int(-address(b) & (alignment - 1))
	return b[shift : shift+n : shift+n]
}

// AlignedCopy returns a copy of p in a buffer for direct I/O.
func AlignedCopy(p []byte) []byte {
	q := AlignedBuffer(len(p))
	copy(q, p)
	return q
}

func address(p []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(p))) }

// IsAligned reports whether p's address suits direct I/O. No device requires more than 512 bytes.
func IsAligned(p []byte) bool { return address(p)&511 == 0 }

// ReadFull fills p, a multiple of the logical block size unit, with direct I/O. It pads the file's
// last block with zeroes and fails beyond that block.
func ReadFull(fd int, p []byte, off int64, unit int) error {
	for len(p) > 0 {
		n, err := unix.Pread(fd, p, off)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return err
		case n%unit != 0 && len(p)-n < unit:
			clear(p[n:])
			return nil
		case n%unit != 0 || n == 0:
			return fmt.Errorf("%w: %w", unix.EIO, io.ErrUnexpectedEOF)
		}
		p, off = p[n:], off+int64(n)
	}
	return nil
}

// ReadPadded is ReadFull that gives zeroes for all of p beyond the file's end.
func ReadPadded(f *os.File, p []byte, off int64) error {
	for len(p) > 0 {
		n, err := unix.Pread(int(f.Fd()), p, off)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return err
		case n == 0 || n%alignment != 0:
			clear(p[n:])
			return nil
		}
		p = p[n:]
		off += int64(n)
	}
	return nil
}

// WriteFull writes all of p; with fua it is durable on return.
func WriteFull(fd int, p []byte, off int64, fua bool) error {
	flags := 0
	if fua {
		flags = unix.RWF_DSYNC
	}
	for len(p) > 0 {
		n, err := unix.Pwritev2(fd, [][]byte{p}, off, flags)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return err
		case n == 0:
			return unix.EIO
		}
		p, off = p[n:], off+int64(n)
	}
	return nil
}

// WriteBuffered writes p, of any length and offset, through the page cache, and grows the file if
// necessary. The device has p on return. The caller has the pages exclusively, and afterwards
// commits and evicts them.
//
// It opens the file again because the kernel reports a writeback error once per open file. Through
// f, another goroutine's sync could consume the error, and this write would appear to succeed.
func WriteBuffered(f *os.File, p []byte, off int64) error {
	buffered, err := os.OpenFile(ProcPath(f), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	fd := int(buffered.Fd())
	if err = WriteFull(fd, p, off, false); err == nil {
		err = unix.SyncFileRange(fd, off, int64(len(p)), unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
	}
	return errors.Join(err, buffered.Close())
}

// zeroChunk is how many zeroes Provision writes between progress reports.
const zeroChunk = 64 << 20

// Provision gives a new file its size, and allocates or zeroes it as o asks. It stops when active
// returns an error.
func (m *Mount) Provision(f *os.File, o protocol.CreateOptions, active func() error) error {
	if err := f.Truncate(o.Size); err != nil {
		return err
	}
	if !o.Thick && !o.Eager {
		return nil
	}
	if err := unix.Fallocate(int(f.Fd()), 0, 0, o.Size); err != nil {
		return fmt.Errorf("reserve %d bytes: %w", o.Size, err)
	}
	if !o.Eager {
		return nil
	}
	for off := int64(0); off < o.Size; off += zeroChunk {
		if err := active(); err != nil {
			return err
		}
		n := min(zeroChunk, o.Size-off)
		if err := writeZeroes(f, layout.Range{Off: off, Len: n}); err != nil {
			return err
		}
		if o.Progress != nil {
			o.Progress(off + n)
		}
	}
	return nil
}

func writeZeroes(f *os.File, r layout.Range) error {
	for r.Len > 0 {
		n := min(r.Len, int64(len(zeroes)))
		if err := WriteFull(int(f.Fd()), zeroes[:n], r.Off, false); err != nil {
			return err
		}
		r.Off, r.Len = r.Off+n, r.Len-n
	}
	return nil
}
