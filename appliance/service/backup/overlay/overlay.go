// Package overlay makes a read-only disk writable for the life of a process.
//
// The written blocks lie in a file without a name, so the kernel frees them when the Disk is closed or the process
// dies. The index and the key of that file exist only in memory. Nothing can outlive the process, so nothing is synced.
package overlay

import (
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/appliance/service/backup/encryption"
	"lunar/datapath/layout"
)

const (
	blockSize = 4096

	// The file shares its disk with the cluster database, which must neither run out of space nor wait behind much
	// dirty data. The reserve is at most a quarter of that disk.
	diskReserve = 1 << 30
	maxDirty    = 4 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Disk is a base with the blocks that were written over it. One goroutine uses it, but any may call Used.
type Disk struct {
	base  func(p []byte, off int64) error
	dir   string
	limit int64

	file   *os.File              // nil until the first write
	cipher *encryption.Container // the base may be an encrypted backup
	slots  map[int64]slot        // by offset in the disk
	used   atomic.Int64
	dirty  int64
}

// slot is a block of the file. Its checksum detects a lost write, of which the page cache reports nothing to a reader.
type slot struct{ number, sum uint32 }

// New returns a Disk that stores up to limit bytes in dir. base must return zeroes beyond its end.
func New(base func(p []byte, off int64) error, dir string, limit int64) *Disk {
	return &Disk{base: base, dir: dir, limit: limit, slots: map[int64]slot{}}
}

// Used returns the bytes that the written blocks take.
func (d *Disk) Used() int64 { return d.used.Load() }

// Close discards all writes.
func (d *Disk) Close() {
	if d.file != nil {
		_ = d.file.Close()
	}
}

// Read fills p from off. It reads the base only where nothing was written.
func (d *Disk) Read(p []byte, off int64) error {
	want := layout.Range{Off: off, Len: int64(len(p))}
	blocks, block := want.Align(blockSize), make([]byte, blockSize)
	var unwritten layout.Ranges
	for at := blocks.Off; at < blocks.End(); at += blockSize {
		part := want.Intersect(layout.Range{Off: at, Len: blockSize})
		s, written := d.slots[at]
		if !written {
			unwritten = unwritten.Append(part)
			continue
		}
		if err := d.load(block, s); err != nil {
			return err
		}
		copy(p[part.Off-off:][:part.Len], block[part.Off-at:])
	}
	for _, r := range unwritten {
		if err := d.base(p[r.Off-off:][:r.Len], r.Off); err != nil {
			return err
		}
	}
	return nil
}

func (d *Disk) load(block []byte, s slot) error {
	at := int64(s.number) * blockSize
	if _, err := d.file.ReadAt(block, at); err != nil {
		return err
	}
	if crc32.Checksum(block, castagnoli) != s.sum {
		return fmt.Errorf("the disk of %s has lost a block of the overlay", d.dir)
	}
	d.cipher.Decrypt(block, block, at)
	return nil
}

// Write stores p at off. If the new blocks do not fit, it changes nothing, and the error wraps unix.ENOSPC.
func (d *Disk) Write(p []byte, off int64) error {
	want := layout.Range{Off: off, Len: int64(len(p))}
	blocks, block := want.Align(blockSize), make([]byte, blockSize)
	if err := d.makeRoom(blocks); err != nil {
		return err
	}
	for at := blocks.Off; at < blocks.End(); at += blockSize {
		part := want.Intersect(layout.Range{Off: at, Len: blockSize})
		if part.Len < blockSize {
			if err := d.Read(block, at); err != nil {
				return err
			}
		}
		copy(block[part.Off-at:], p[part.Off-off:][:part.Len])
		if err := d.store(block, at); err != nil {
			return err
		}
	}
	if d.dirty += blocks.Len; d.dirty >= maxDirty {
		d.dirty = 0
		_ = unix.SyncFileRange(int(d.file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WAIT_BEFORE|unix.SYNC_FILE_RANGE_WRITE)
	}
	return nil
}

// store overwrites the buffer with its encrypted form.
func (d *Disk) store(block []byte, off int64) error {
	s, written := d.slots[off]
	if !written {
		s.number = uint32(len(d.slots))
	}
	at := int64(s.number) * blockSize
	d.cipher.Encrypt(block, block, at)
	if _, err := d.file.WriteAt(block, at); err != nil {
		return err
	}
	s.sum = crc32.Checksum(block, castagnoli)
	d.slots[off] = s
	d.used.Store(int64(len(d.slots)) * blockSize)
	return nil
}

// makeRoom fails unless the limit and the file's disk have room for the blocks that are not in the file yet.
func (d *Disk) makeRoom(blocks layout.Range) error {
	var growth int64
	for at := blocks.Off; at < blocks.End(); at += blockSize {
		if _, written := d.slots[at]; !written {
			growth += blockSize
		}
	}
	if growth == 0 {
		return nil
	}
	if d.Used()+growth > d.limit {
		return ErrLimit
	}
	var st unix.Statfs_t
	if err := unix.Statfs(d.dir, &st); err != nil {
		return &os.PathError{Op: "statfs", Path: d.dir, Err: err}
	}
	if int64(st.Bavail)*st.Bsize-growth < min(diskReserve, int64(st.Blocks)*st.Bsize/4) {
		return fmt.Errorf("the disk of %s is nearly full: %w", d.dir, unix.ENOSPC)
	}
	if d.file != nil {
		return nil
	}
	return d.create()
}

// ErrLimit means that a write would exceed the limit of the Disk.
var ErrLimit = fmt.Errorf("the overlay is full: %w", unix.ENOSPC)

func (d *Disk) create() (err error) {
	if d.cipher, err = encryption.NewContainer(); err != nil {
		return err
	}
	f, err := os.CreateTemp(d.dir, "overlay-")
	if err != nil {
		return err
	}
	if err := os.Remove(f.Name()); err != nil {
		return errors.Join(err, f.Close())
	}
	d.file = f
	return nil
}
