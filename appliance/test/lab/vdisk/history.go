package vdisk

import "sync"

// HistoryBlock is the unit in which a History remembers discards, in bytes.
const HistoryBlock = 4096

// History is what kernels have written to a disk, and discarded. Its methods may be called from several goroutines.
type History struct {
	mu        sync.Mutex // guards the fields below
	written   int64
	discarded []bool // by block
}

// KeepHistory begins a History of the disk. It takes a byte of memory for each block.
func (d *Disk) KeepHistory() *History {
	d.access.Lock()
	defer d.access.Unlock()
	d.history = &History{discarded: make([]bool, (d.size+HistoryBlock-1)/HistoryBlock)}
	return d.history
}

func (h *History) noteWrite(offset, length int64) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.written += length
	for block := offset / HistoryBlock; block*HistoryBlock < offset+length && block < int64(len(h.discarded)); block++ {
		h.discarded[block] = false
	}
}

func (h *History) noteDiscard(offset, length int64) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	end := min((offset+length)/HistoryBlock, int64(len(h.discarded)))
	for block := (offset + HistoryBlock - 1) / HistoryBlock; block < end; block++ {
		h.discarded[block] = true
	}
}

// Written returns the bytes of all writes.
func (h *History) Written() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.written
}

// IsDiscarded reports whether the block at offset was discarded, and has not been written since. A power cut may have
// undone that discard.
func (h *History) IsDiscarded(offset int64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.discarded[offset/HistoryBlock]
}
