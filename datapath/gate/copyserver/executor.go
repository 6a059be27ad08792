package copyserver

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/gate/link"
	"lunar/datapath/uring"
)

// discardStep is the most that is discarded at a time. The kernel would split a large discard into enough requests to
// fill the disk's queue, and reads and writes would wait behind them.
const discardStep = 32 << 20

// executor turns requests into the ring's operations. Only the ring's thread uses it.
type executor struct {
	server    *Server
	ring      *uring.Ring
	transfers requestQueue
	discards  requestQueue
	completed []*link.Request
}

// requestQueue has its own operations, so that its requests never wait for those of another queue.
type requestQueue struct {
	waiting link.Queue
	free    []*operation
}

// operation executes one request at a time.
type operation struct {
	uring.Op
	executor *executor
	queue    *requestQueue
	request  *link.Request
	retests  int // the reads of retest that have been started for it
}

func newExecutor(s *Server) *executor {
	x := &executor{server: s, ring: s.engine.Ring(0), completed: make([]*link.Request, 0, link.Window)}
	x.addOperations(&x.transfers, link.Window)
	x.addOperations(&x.discards, 1)
	return x
}

func (x *executor) addOperations(q *requestQueue, n int) {
	for range n {
		o := &operation{executor: x, queue: q}
		o.File = x.server.file
		o.Released = o.finish
		o.Done = func(*uring.Op) {
			if !o.Held { // otherwise the kernel may still execute it
				o.finish()
			}
		}
		q.free = append(q.free, o)
	}
}

// step runs after each batch of the ring. It starts the new requests, and returns the completed ones together.
func (x *executor) step() {
	s := x.server
	s.mu.Lock()
	incoming, session := s.incoming, s.session
	s.incoming = link.Queue{}
	s.mu.Unlock()
	if session == nil {
		return
	}
	for !incoming.Empty() {
		x.accept(incoming.Pop(), session)
	}
	x.advance(&x.transfers, session.Err())
	x.advance(&x.discards, session.Err())
	if len(x.completed) == 0 {
		return
	}
	s.mu.Lock()
	for range x.completed {
		s.fence.EndIO()
	}
	if s.fence.Drained() {
		s.changed.Broadcast()
	}
	s.mu.Unlock()
	link.Complete(x.completed)
	x.completed = x.completed[:0]
}

func (x *executor) accept(r *link.Request, from *session) {
	switch err := from.disk.Check(r); {
	case err != nil:
		x.complete(r, err)
	case r.Command == link.Discard:
		x.discards.waiting.Push(r)
	default:
		x.transfers.waiting.Push(r)
	}
}

func (x *executor) complete(r *link.Request, err error) {
	r.Err = err
	x.completed = append(x.completed, r)
}

// advance starts a queue's waiting requests, or fails them if their session has ended.
func (x *executor) advance(q *requestQueue, ended error) {
	for ended != nil && !q.waiting.Empty() {
		x.complete(q.waiting.Pop(), ended)
	}
	for len(q.free) > 0 && !q.waiting.Empty() {
		o := q.free[len(q.free)-1]
		q.free = q.free[:len(q.free)-1]
		o.request = q.waiting.Pop()
		o.start(o.request.Offset)
	}
}

// start submits the request, or for a discard the step that begins at off.
func (o *operation) start(off int64) {
	r := o.request
	o.Offset = off
	switch r.Command {
	case link.Read:
		o.Code, o.Buf = uring.Read, r.Data
	case link.Write:
		o.Code, o.Buf = uring.Write, r.Data
		o.FUA = true
	default:
		o.Code = uring.Discard
		o.Length = min(r.Offset+r.Length-off, discardStep-off%discardStep)
	}
	o.executor.ring.Submit(&o.Op)
}

// finish runs when the kernel has released the operation.
func (o *operation) finish() {
	r := o.request
	err := classify(r, o.Err)
	if o.retests > 0 || r.Command == link.Read && errors.Is(o.Err, unix.EIO) {
		var done bool
		if done, err = o.retest(); !done {
			return
		}
	}
	if next := o.Offset + o.Length; o.Err == nil && r.Command == link.Discard && next < r.Offset+r.Length {
		if err = o.executor.server.sessionErr(); err == nil {
			o.start(next)
			return
		}
	}
	o.executor.complete(r, err)
	o.request, o.Buf = nil, nil
	o.retests = 0
	o.queue.free = append(o.queue.free, o)
}

// retest finds the cause of a read's EIO, which is all that virtio and some RAID controllers say about a bad sector.
// The sector is blamed if its read fails again, between two successful reads of another place. The repeated read
// succeeds if the kernel had merged the first with that of a bad sector. Unless the request is done, retest has
// started the next read.
func (o *operation) retest() (done bool, result error) {
	r := o.request
	wasElsewhere := o.retests%2 == 1
	switch {
	case wasElsewhere && o.Err != nil:
		return true, fmt.Errorf("%w: %w", link.ErrDisk, o.Err)
	case !wasElsewhere && !errors.Is(o.Err, unix.EIO):
		return true, classify(r, o.Err)
	case o.retests == 3:
		return true, fmt.Errorf("%w: %w", link.ErrMedium, unix.EIO)
	}
	o.retests++
	if wasElsewhere {
		o.start(r.Offset)
		return false, nil
	}
	o.Buf = r.Data[:min(len(r.Data), link.Alignment)]
	o.Offset = 0
	if r.Offset < link.Alignment {
		o.Offset = r.Offset + r.Length
	}
	o.executor.ring.Submit(&o.Op)
	return false, nil
}

// sessionErr returns why the session with requests in flight has ended, or nil.
func (s *Server) sessionErr() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.session.Err()
}

// classify returns the result of r for the kernel's error. Only errors that blame a sector are medium errors: md would
// enter all sectors of a disconnected disk in its bad-block log.
func classify(r *link.Request, err error) error {
	switch {
	case err == nil:
		return nil
	case r.Command == link.Discard && errors.Is(err, unix.EOPNOTSUPP):
		return nil
	case r.Command == link.Read && (errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EILSEQ)):
		return fmt.Errorf("%w: %w", link.ErrMedium, err)
	}
	return fmt.Errorf("%w: %w", link.ErrDisk, err)
}
