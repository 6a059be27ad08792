package nbd

import (
	"context"

	"lunar/datapath/protocol"
)

// Info describes an export to its clients.
type Info struct {
	ReadOnly    bool
	Block       uint32 // minimum size and alignment of a request, a power of 2 up to 64 KiB; 0 is 1
	Preferred   uint32 // smallest efficient request, a power of 2; 0 is 4096
	Description string // human-readable
}

// Export is the device that a connection serves. Its methods are called from many goroutines and
// must return soon after their ctx ends, because the retry of an abandoned request waits for them.
// Their errors are mapped to NBD's (protocol.ErrStale is NBD_ESHUTDOWN). Ranges lie within Size and
// are multiples of Info.Block. Buffers are aligned to 4096 and must not be retained.
type Export interface {
	// Size returns the size in bytes, which may grow while the export is open.
	Size() int64
	Info() Info
	// Read fills p.
	Read(ctx context.Context, p []byte, off int64) error
	// Write stores p; with fua it is durable on return.
	Write(ctx context.Context, p []byte, off int64, fua bool) error
	// Flush makes earlier writes of all connections durable.
	Flush(ctx context.Context) error
	// Trim discards a range. Its content is undefined afterwards.
	Trim(ctx context.Context, off, n int64) error
	// WriteZeroes makes a range read as zeroes. With NoHole it stays allocated; with Fast it
	// returns EOPNOTSUPP at once, and changes nothing, unless it is faster than writing.
	WriteZeroes(ctx context.Context, off, n int64, o ZeroOptions) error
	// Status calls each for the extents of a range, in order and without gaps, until it returns
	// false.
	Status(ctx context.Context, off, n int64, each func(Extent) bool) error
	// Close ends the connection's use of the export, after the last call has returned.
	Close() error
}

// ZeroOptions are the flags of WRITE_ZEROES other than FUA.
type ZeroOptions struct {
	NoHole, Fast bool
}

// Extent is a part of an export with its base:allocation state.
type Extent struct {
	Len  int64 // bytes
	Hole bool  // not allocated
	Zero bool  // reads as zeroes
}

// AsyncExport is the optional interface of an Export that executes the reads and writes of package mux without a
// goroutine each.
type AsyncExport interface {
	// Carrier returns a Carrier for one stream, or nil if none is available. done receives
	// batches of finished transfers on the given lane, which may be protocol.AnyLane. It neither
	// blocks nor retains the slice.
	Carrier(lane int, done func([]*protocol.Transfer)) Carrier
}

// Carrier executes transfers asynchronously.
type Carrier interface {
	// Start starts the transfers that it can and returns the rest, reusing batch's memory. The
	// server calls the Export's Read or Write for these and for those that finish without Done.
	// Start is called by one goroutine and must not block. A started transfer ends early only by
	// its Limit, so the retry of an abandoned request waits for it.
	Start(batch []*protocol.Transfer) (rest []*protocol.Transfer)
}
