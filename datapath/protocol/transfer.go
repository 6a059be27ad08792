package protocol

import "lunar/datapath/layout"

// Transfer is a redirected READ or WRITE that the coordinator executes on a lane.
type Transfer struct {
	Buf        []byte // aligned to 4096; the executor owns it until completion
	Off        int64
	Write, FUA bool
	Limit      Limit // of a write
	// Done reports success on completion. If it is false, nothing is in flight any more, and the
	// caller repeats the I/O with the blocking call, which yields any error.
	Done bool

	Caller, Executor any // private state of each side
}

// AnyLane leaves the choice of a lane to the callee.
const AnyLane = -1

// Carrier executes Transfers of one image, many at once without a goroutine each.
type Carrier interface {
	// Start starts the transfers that it can and returns the rest, reusing batch's memory, for the
	// blocking calls. It does not block. Started transfers complete on the lane's thread, through
	// the Carrier's done function.
	Start(batch []*Transfer) (rest []*Transfer)
}

// LocalFile supports a holder in the coordinator's process, which does its I/O through the image's
// file.
type LocalFile interface {
	// Unit returns the alignment in bytes that a direct write to the file needs: at most a file
	// system block.
	Unit() int64
	// Alive fails if the file system has been shut down, in which case a successful flush may have
	// done nothing.
	Alive() error
	// Stamp is called before a read, for MovedSince.
	Stamp() uint64
	// MovedSince reports whether a write nearby may have moved blocks of r during a read. What was read
	// is not valid then, and the coordinator has to read it.
	MovedSince(stamp uint64, r layout.Range) bool
	// Carrier returns a Carrier on that lane, for I/O that the holder may not do itself.
	Carrier(lane int, done func([]*Transfer)) Carrier
}
