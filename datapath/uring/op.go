package uring

import (
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring/internal/sys"
)

// Code selects what an Op does.
type Code uint8

// Codes of operations.
const (
	Nop         Code = iota // nothing; completes as an I/O does
	Read                    // fill Buf from Offset
	Write                   // store Buf at Offset
	Flush                   // make what was written durable: fdatasync(2)
	Discard                 // discard Length bytes at Offset; punches a hole in a file
	WriteZeroes             // make Length bytes at Offset read as zeroes
	numCodes
)

// String returns the name of the code.
func (c Code) String() string {
	if c >= numCodes {
		return "unknown"
	}
	return codes[c].name
}

// codes describes each operation. prep fills the SQE for the remaining part of op.
var codes = [numCodes]struct {
	name     string
	prep     func(r *Ring, op *Op, e *sys.SQE)
	check    func(op *Op) bool
	transfer bool // moves bytes of Buf and may be short
}{
	Nop:         {name: "nop", prep: prepNop, check: func(*Op) bool { return true }},
	Read:        {name: "read", prep: prepRead, check: hasFile, transfer: true},
	Write:       {name: "write", prep: prepWrite, check: hasFile, transfer: true},
	Flush:       {name: "flush", prep: prepFlush, check: hasFile},
	Discard:     {name: "discard", prep: prepDiscard, check: hasRange},
	WriteZeroes: {name: "write zeroes", prep: prepWriteZeroes, check: hasRange},
}

// Op is one operation. The caller fills the exported fields up to Done. It owns the Op again, and
// may reuse it, when Done is called. Offsets and lengths are in bytes.
type Op struct {
	Code   Code
	File   *File
	Buf    []byte // Read, Write
	Offset int64
	Length int64 // Discard, WriteZeroes
	FUA    bool  // Write: durable before Done (RWF_DSYNC)
	// Sibling, if set, is read or written in place of File, so that many files of one device need only one Register.
	// The operation still counts as one of File. The caller keeps Sibling open while the kernel has the operation.
	Sibling *os.File
	// Urgent starts the operation at once, beyond Options.InFlight and the depth of its device's queue, so that its
	// result depends on that device alone. A ring has 1,024 further slots for this; without one it waits as usual.
	Urgent bool
	// Mark identifies the operation to Options.Clock. With 0 it is not timed.
	Mark uint32
	// Deadline counts from Submit; 0 means Options.Deadline. When it passes, the operation is
	// cancelled and fails with ErrDeadline.
	Deadline time.Duration
	// Done is called on the ring's thread, once, never before Submit returned.
	Done func(*Op)

	N   int   // Read, Write: bytes transferred, even after an error
	Err error // nil, or an *OpError
	// Held is set together with ErrDeadline or ErrCanceled if the request could not be cancelled
	// within Options.Grace, as on a device that does not respond. The kernel then still owns Buf
	// and may yet execute the operation. A buffer of the Pool may be Put as usual: the pool does
	// not reuse it until the kernel releases it. Any other buffer must not be reused before
	// Released is called.
	Held bool
	// Released, if set, is called on the ring's thread when the kernel releases a held operation.
	Released func()

	next        *Op
	slot        uint32
	state       opState
	tries       uint8
	cancelCause syscall.Errno // ETIMEDOUT or ECANCELED once a cancellation is under way
	cancelSent  bool          // the cancel request was issued
	useIoctl    bool          // Discard: the io_uring command is not supported
	expires     time.Duration // on the engine's clock
	fault       *injectedFault
}

type opState uint8

const (
	idle     opState = iota
	queued           // in Ring.queue
	inKernel         // has a slot
	finished         // in Ring.finished
)

// maxTries bounds the retries of an operation that gets EAGAIN, EINTR or ECANCELED without
// progress.
const maxTries = 16

// maxTransfer bounds one request. The kernel's limit is MAX_RW_COUNT, 2 GiB - 4 KiB.
const maxTransfer = 1 << 30

func hasFile(op *Op) bool  { return op.File != nil && op.Offset >= 0 }
func hasRange(op *Op) bool { return hasFile(op) && op.Length > 0 }

func prepNop(_ *Ring, _ *Op, e *sys.SQE) { e.Nop() }

// remaining returns the part of Buf that is still to be transferred, clipped to one request.
func (op *Op) remaining() []byte {
	p := op.Buf[op.N:]
	if len(p) > maxTransfer {
		p = p[:maxTransfer]
	}
	if op.fault != nil {
		p = op.fault.clip(p)
	}
	return p
}

func prepRead(r *Ring, op *Op, e *sys.SQE) {
	p, off := op.remaining(), op.Offset+int64(op.N)
	if region, ok := r.fixedBuffer(p); ok {
		e.ReadFixed(op.File.index, p, off, region)
		return
	}
	e.Read(op.File.index, p, off)
}

func prepWrite(r *Ring, op *Op, e *sys.SQE) {
	p, off := op.remaining(), op.Offset+int64(op.N)
	var rwf uint32
	if op.FUA {
		rwf = unix.RWF_DSYNC
	}
	if region, ok := r.fixedBuffer(p); ok {
		e.WriteFixed(op.File.index, p, off, rwf, region)
		return
	}
	e.Write(op.File.index, p, off, rwf)
}

func prepFlush(_ *Ring, op *Op, e *sys.SQE) { e.Fdatasync(op.File.index) }

func prepDiscard(_ *Ring, op *Op, e *sys.SQE) {
	if op.File.block {
		e.Discard(op.File.index, op.Offset, op.Length)
		return
	}
	e.Fallocate(op.File.index, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, op.Offset, op.Length)
}

// prepWriteZeroes works on files and on block devices, where it is equivalent to BLKZEROOUT.
func prepWriteZeroes(_ *Ring, op *Op, e *sys.SQE) {
	e.Fallocate(op.File.index, unix.FALLOC_FL_ZERO_RANGE|unix.FALLOC_FL_KEEP_SIZE, op.Offset, op.Length)
}

// fail sets the operation's error.
func (op *Op) fail(kind error, errno syscall.Errno) {
	length := op.Length
	if len(op.Buf) > 0 {
		length = int64(len(op.Buf))
	}
	op.Err = &OpError{Code: op.Code, Offset: op.Offset, Length: length, Errno: errno, Kind: kind}
}
