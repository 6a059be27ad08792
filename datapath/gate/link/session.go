package link

import (
	"errors"
	"fmt"
)

// Bounds of a session.
const (
	// MaxTransfer is the largest read or write, in bytes.
	MaxTransfer = 1 << 20
	// MaxDiscard is the largest discard, in bytes.
	MaxDiscard = 1<<32 - Alignment
	// Window is the number of requests in flight on a connection. It is twice the depth of an nbd device's queue.
	Window = 256
	// Alignment is the alignment in memory that direct I/O needs on any disk.
	Alignment = 4096
)

// Errors of requests.
var (
	// ErrMedium means that a read met an unreadable sector or a wrong checksum. The disk works otherwise.
	ErrMedium = errors.New("unreadable sector")
	// ErrDisk stands for any other error of the disk, and for every error of a write or a discard.
	ErrDisk = errors.New("disk error")
	// ErrInvalid means that a request is misaligned, too large or beyond the end of the disk.
	ErrInvalid = errors.New("invalid request")
	// ErrEnded means that the session has ended. A write may still be executed, until the next session is admitted.
	ErrEnded = errors.New("session ended")
)

// Command is what a Request does. The values are NBD's.
type Command uint16

// The commands.
const (
	Read    Command = 0
	Write   Command = 1 // durable when it completes
	Discard Command = 4 // succeeds without effect on a disk that cannot discard
)

// Request is one operation. It and its Data belong to the session from Submit until its Receiver gets it back. It may
// then be submitted again, also to another session.
type Request struct {
	Command Command
	Offset  int64
	Length  int64
	// Data has Length bytes for a read or write, and begins at a multiple of Alignment; see Aligned.
	Data []byte
	// Tag is the submitter's. Sessions do not touch it.
	Tag      uint64
	Receiver Receiver
	// Err is the result: nil, or an error that matches ErrMedium, ErrDisk, ErrInvalid or ErrEnded.
	Err error

	next *Request
}

var commandNames = map[Command]string{Read: "read", Write: "write", Discard: "discard"}

// String describes the request for messages.
func (r *Request) String() string {
	name, ok := commandNames[r.Command]
	if !ok {
		name = fmt.Sprint("command ", uint16(r.Command))
	}
	return fmt.Sprintf("%s of %d bytes at %d", name, r.Length, r.Offset)
}

// Receiver gets completed requests. It must be comparable, such as a pointer.
type Receiver interface {
	// Complete is called on a goroutine of the session, never from within Submit or Close, and may call both. It must
	// not wait, because that stalls the session. Calls may overlap. The slice is valid only during the call.
	Complete(batch []*Request)
}

// Session is a gate's access to one copy, in this process or over a connection. Any goroutine may call its methods.
type Session interface {
	// Disk describes the copy's disk.
	Disk() Disk
	// Submit starts the requests without waiting, and does not keep the slice. Each completes exactly once, in any
	// order, even if the session has ended. There is no timeout: a request that a hung local disk holds completes
	// only when the disk releases it, even after Close, because the kernel still uses its Data.
	Submit(batch []*Request)
	// Done is closed when the session ends: by Close, a broken connection, or the admission of another session.
	Done() <-chan struct{}
	// Err returns nil until Done is closed, and then the reason, which matches ErrEnded.
	Err() error
	// Close ends the session, and does not wait for its requests.
	Close()
}

// Disk describes a copy's disk, in bytes.
type Disk struct {
	Size           int64
	LogicalSector  int64
	PhysicalSector int64
}

// Check returns an error that matches ErrInvalid unless the disk can execute r.
func (d Disk) Check(r *Request) error {
	switch {
	case !r.wellFormed():
	case r.Offset%d.LogicalSector != 0 || r.Length%d.LogicalSector != 0:
	case r.Offset < 0 || r.Offset > d.Size-r.Length:
	default:
		return nil
	}
	return fmt.Errorf("%w: %v, on a disk of %d bytes with sectors of %d", ErrInvalid, r, d.Size, d.LogicalSector)
}

func (r *Request) wellFormed() bool {
	switch r.Command {
	case Read, Write:
		return r.Length > 0 && r.Length <= MaxTransfer && r.Length == int64(len(r.Data)) && aligned(r.Data)
	case Discard:
		return r.Length > 0 && r.Length <= MaxDiscard
	}
	return false
}

// Complete returns the requests to their receivers, with one call for each run of requests that have the same one. It
// is for implementations of Session.
func Complete(batch []*Request) {
	for len(batch) > 0 {
		n := 1
		for n < len(batch) && batch[n].Receiver == batch[0].Receiver {
			n++
		}
		batch[0].Receiver.Complete(batch[:n])
		batch = batch[n:]
	}
}

// Queue is a FIFO of requests that allocates nothing. A request is in at most one queue, of whoever holds it.
type Queue struct{ head, tail *Request }

// Empty reports whether the queue has no request.
func (q *Queue) Empty() bool { return q.head == nil }

// Push appends r.
func (q *Queue) Push(r *Request) {
	r.next = nil
	if q.head == nil {
		q.head = r
	} else {
		q.tail.next = r
	}
	q.tail = r
}

// Pop removes the first request. The queue must not be empty.
func (q *Queue) Pop() *Request {
	r := q.head
	q.head = r.next
	return r
}
