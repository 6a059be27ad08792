package scsi

import "sync/atomic"

// Backend stores the blocks behind one logical unit. It is asynchronous: a method returns at once
// and calls done exactly once, on the lane that it was called on, possibly before it returns.
//
// A lane is one of the host's I/O threads, numbered from 0; every method that takes one is called
// on that lane's thread and never blocks it. Offsets and lengths are bytes, multiples of 512,
// inside Size. Buffers belong to the Backend until done is called; they come from the host's
// buffer pool, aligned for direct I/O.
//
// Errors are, or wrap, a syscall.Errno; the sense table turns them into sense data: ENOSPC into
// SPACE ALLOCATION FAILED WRITE PROTECT, EIO into a medium error, and so on.
type Backend interface {
	// Size returns the current capacity in bytes.
	Size() int64
	// Read fills p from off. A range that was never written, or was unmapped, reads as zeroes.
	Read(lane int, p []byte, off int64, done func(error))
	// Write stores p at off; with fua it is durable, its metadata too, before done.
	Write(lane int, p []byte, off int64, fua bool, done func(error))
	// Flush makes every write, unmap and copy that was acknowledged before it durable.
	Flush(lane int, done func(error))
	// Unmap gives the range back to the volume; afterwards it reads as zeroes, all of it.
	Unmap(lane int, off, n int64, done func(error))
	// CompareAndWrite writes data at off if the present content equals expect, atomically against
	// every other command on the range. miscompare is the index of the first byte that differs,
	// or -1; it counts only when the error is nil.
	CompareAndWrite(lane int, expect, data []byte, off int64, fua bool, done func(miscompare int, err error))
	// Mapped reports whether the byte at off is allocated on the volume, and for how many bytes the
	// same is true (at least 1, clipped to Size). It answers from memory and never blocks. What it
	// does not know to be a hole is mapped: a copy unmaps its destination for a hole.
	Mapped(off int64) (mapped bool, n int64)
	// Space returns the bytes that this backend occupies on its volume and those still free there.
	// It answers from memory and never blocks.
	Space() (used, free int64)
}

// MapQuerier is a Backend whose Mapped counts as allocated what another machine would have to tell.
type MapQuerier interface {
	// QueryMapped is an asynchronous Mapped that asks that machine.
	QueryMapped(lane int, off int64, done func(mapped bool, n int64))
}

// CachedReader is a Backend with a read cache. Only a READ without FUA uses it; all other commands call Read, which
// must read the medium.
type CachedReader interface {
	// ReadCached is a Read that the cache may serve. If retain is false (DPO), the data must not displace other data.
	ReadCached(lane int, p []byte, off int64, retain bool, done func(error))
}

// Canceller is a Backend whose operations may wait for a network or another machine. Both methods
// are called on the lane's thread.
type Canceller interface {
	Backend
	// For attaches a flag to the lane's next operation. It becomes true if the command is aborted.
	For(lane int, gone *atomic.Bool)
	// Cancel fails, with any error, the lane's waiting operations whose flag is true. Their done is
	// called once they can no longer take effect.
	Cancel(lane int)
}
