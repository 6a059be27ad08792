package vdisk

import (
	"bytes"
	"os"
	"sync"
)

// BadSector is a sector that fails each read until it is written. Give one BadSector to all Disks of a file.
type BadSector struct {
	// Content chooses the sector: it is the first one with these 512 bytes that a kernel reads.
	Content []byte

	mu            sync.Mutex // guards the fields below
	found, healed bool
	offset        int64
}

// SetBadSector replaces the disk's BadSector; nil removes it.
func (d *Disk) SetBadSector(b *BadSector) {
	d.access.Lock()
	defer d.access.Unlock()
	d.bad = b
}

// fails reports whether an I/O that is about to happen on file must fail.
func (b *BadSector) fails(file *os.File, io IO) bool {
	if b == nil || io.Length == 0 {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.found && !io.Write {
		b.search(file, io)
	}
	if !b.found || b.offset < io.Offset || b.offset >= io.Offset+io.Length {
		return false
	}
	b.healed = b.healed || io.Write
	return !b.healed
}

func (b *BadSector) search(file *os.File, read IO) {
	data := make([]byte, read.Length)
	n, _ := file.ReadAt(data, read.Offset) // the read itself reports an error
	for at := 0; at+sectorSize <= n && !b.found; at += sectorSize {
		if bytes.Equal(data[at:at+sectorSize], b.Content) {
			b.found, b.offset = true, read.Offset+int64(at)
		}
	}
}
