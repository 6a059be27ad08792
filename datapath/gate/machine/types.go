// Package machine is the logic of one array's gates: rules 2, 3, 4, 5, 7 and 16 of package gate. It has no
// goroutines, clocks or I/O, so a simulation runs the same code as the product.
//
// The caller feeds events to a Machine's methods, then calls Outputs and carries out what it returns:
//
//	Output      The caller                                          and reports to
//	Forward     sends the request to the copy                       Answered or Broken
//	Probe       reads anything from the copy, with ProbeTag         Answered or Broken
//	StoreLog    writes Log to the copy, with LogTag                 Answered or Broken
//	Answer      answers md
//	Check       reads which of Legs md still writes to              Checked
//	Drop        writes the record without the copy                  Dropped
//	Mark        marks the bitmap as incomplete in the record        Marked
//	Reconnect   opens a new session in the same term                Connected or Broken
//	Disconnect  closes the session of a dropped copy
//	EndTerm     ends the term; no output follows
//
// Reports may come after any delay. But a caller must not report an answer of a session after that session's Broken,
// nor anything about a leg after its Detach.
package machine

import (
	"errors"
	"time"
)

const (
	// MaxLegs bounds the legs of an array.
	MaxLegs = 8
	// Depth bounds the unanswered requests of a leg. It is the queue depth of the kernel's nbd devices.
	Depth = 128
	// ProbeTag stands for a leg's probe.
	ProbeTag Tag = Depth
	// LogTag stands for a gate's write of the bad-block log.
	LogTag Tag = Depth + 1
	// TickInterval is the time that one Tick stands for in the product.
	TickInterval = 100 * time.Millisecond
)

// Leg numbers a leg, from 0 to MaxLegs-1.
type Leg uint8

// Legs is a set of legs.
type Legs uint8

// Has reports whether the set contains l.
func (s Legs) Has(l Leg) bool { return s&(1<<l) != 0 }

// With returns the set with l added.
func (s Legs) With(l Leg) Legs { return s | 1<<l }

// Without returns the set with l removed.
func (s Legs) Without(l Leg) Legs { return s &^ (1 << l) }

// Tag names a request among the unanswered ones of its leg. The caller chooses it, from 0 to Depth-1.
type Tag uint8

// Limits are counted in ticks, except for the last three. Time passes only by Tick, so a process that is
// stopped or starved does not blame the copies for it.
type Limits struct {
	Timeout        int // for a copy's answer to a request, or to one that is queued ahead of it
	QueueTimeout   int // for the answer to the request itself; 0 means any time
	DiscardTimeout int // for its answer to a discard
	Probe          int // of silence before a copy is probed; 0 means never
	BitWait        int // for md to send a write's bit
	Retry          int // between repetitions of a request, a connection or a record write
	Patience       int // for the last current copy to stop failing
	BadBlocks      int // entries that fit into md's bad-block log
	Discards       int // that a copy has at once, since a disk may queue writes behind them; 0 means any number
	// Window is the number of bytes in flight from which a copy gets no further reads and writes; 0 means any number.
	// A disk without FUA may answer nothing until it has written its whole queue.
	Window int64
}

// DefaultLimits returns the product's limits. Timeout leaves 1.5 s of a 5 s pause for the drop.
func DefaultLimits() Limits {
	const second = int(time.Second / TickInterval)
	return Limits{
		Timeout: 7 * second / 2, QueueTimeout: 20 * second, DiscardTimeout: 60 * second, Probe: second,
		BitWait: 2 * second, Retry: second / 2, Patience: 30 * second,
		BadBlocks: 512, Discards: 2, Window: 4 << 20,
	}
}

// Copy describes a copy when its leg is attached. Offsets and sizes are in bytes.
type Copy struct {
	DataSize   int64    // md's metadata follows the data
	ChunkSize  int64    // of the data that one bit stands for
	BitsOffset int64    // of the byte whose lowest bit stands for chunk 0
	Bits       []byte   // as they are on the disk; missing bytes count as 0
	LogOffset  int64    // of its bad-block log, with which the leg ends
	BadBlocks  []Extent // the entries of that log
	Current    bool     // the record names it, so it is covered from the start
}

// Op is the operation of a request.
type Op uint8

// The operations.
const (
	Read Op = iota
	Write
	Discard
)

// Request is a request from md. Of a write, only the part before Copy.LogOffset is ever to be forwarded.
type Request struct {
	Op             Op
	Offset, Length int64
	// Data is the payload of a write. The machine reads only the part that holds bitmap bits, until it answers.
	Data []byte
}

// Result is a copy's answer to a gate, or a gate's answer to md.
type Result uint8

// The results.
const (
	OK          Result = iota
	MediumError        // a sector is unreadable, or its checksum is wrong
	IOError            // any other failure
)

// Outcome is the end of an attempt to write the record.
type Outcome uint8

// The outcomes.
const (
	Unknown  Outcome = iota // it may or may not have been written; the machine asks again
	Recorded                // it has been written
	LastCopy                // a drop was refused, because no other copy is current
	TermOver                // it was refused, because the term has ended
)

// ErrLastCopy is the outcome LastCopy as an error.
var ErrLastCopy = errors.New("it is the last current copy")

// Cause says why a copy is dropped or the term ends.
type Cause string

// The causes.
const (
	RequestFailed Cause = "a request failed"
	SessionBroken Cause = "the connection broke"
	TimedOut      Cause = "a request timed out"
	FailedByMD    Cause = "md no longer uses the copy"
	TooManyBad    Cause = "too many sectors are unreadable"
	Requested     Cause = "the coordinator dropped the copy"
	LegLost       Cause = "the nbd device was disconnected"
	SectorLost    Cause = "a resync has met a sector that no copy can read"
	TermEnded     Cause = "the term has ended"
)

// Kind is the kind of an output. The package comment explains each.
type Kind uint8

// The kinds.
const (
	Forward Kind = iota
	Probe
	StoreLog
	Answer
	Check
	Drop
	Mark
	Reconnect
	Disconnect
	EndTerm
)

// Output is something for the caller to do.
type Output struct {
	Kind   Kind
	Leg    Leg    // for all but Check and Mark
	Tag    Tag    // for Forward, Probe, StoreLog and Answer
	Result Result // for Answer
	Legs   Legs   // for Check
	Cause  Cause  // for Drop and EndTerm
}

// State is the state of a gate.
type State string

// The states.
const (
	Working  State = "working"
	Dropping State = "dropping" // until the record has been written, or has refused
	Retrying State = "retrying" // the last current copy fails or is slow
	Failed   State = "failed"   // the copy has been dropped
)

// Extent is a range of bytes of a copy.
type Extent struct{ Offset, Length int64 }

// Status describes a gate.
type Status struct {
	State   State
	Cause   Cause // empty while it is Working
	Covered bool  // by rules 3 and 4
	// MediumErrors counts the reads that failed with MediumError.
	MediumErrors int
	// FailedReads has the last of those reads, the oldest first, up to a bound.
	FailedReads []Extent
	// Unreadable has the pages that failed in this term and have not been rewritten, in order and up to a bound.
	Unreadable []Extent
}
