package link

import (
	"fmt"
	"net"
	"sync"

	"lunar/datapath/wire/nbd"
)

// relayMemory holds the Data of a connection's requests in flight.
const relayMemory = 8 * MaxTransfer

// relay is the serving side of a connection. It submits the requests that have arrived together as one batch, and
// answers each when it completes. While Window requests are unanswered or their Data fills the buffers, it reads no
// more.
type relay struct {
	conn   net.Conn
	wire   *nbd.Transmission
	unsent chan struct{} // hands the sender's role and its batch to the goroutine in sendRest
	done   chan struct{} // closed when err is set

	batch   []*Request // the reader's
	replies []*Request // the sender's

	mu      sync.Mutex // guards what follows
	room    sync.Cond
	buffers *buffers
	free    Queue
	ready   Queue
	sending bool // a goroutine has the sender's role
	err     error
}

func newRelay(conn net.Conn) *relay {
	r := &relay{
		conn: conn, wire: nbd.NewTransmission(conn, Window), unsent: make(chan struct{}, 1), done: make(chan struct{}),
		batch: make([]*Request, 0, Window), replies: make([]*Request, 0, Window),
	}
	r.room.L = &r.mu
	return r
}

// run returns when the connection breaks or stop is called. It does not wait for the requests in flight.
func (r *relay) run(to Session) error {
	r.buffers = newBuffers(relayMemory)
	requests := make([]Request, Window)
	for i := range requests {
		r.free.Push(&requests[i])
	}
	go r.sendRest()
	var err error
	for err == nil {
		err = r.receive(to)
	}
	return r.stop(err)
}

// stop ends the relay, and returns the first reason.
func (r *relay) stop(reason error) error {
	defer hangUp(r.conn)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		r.err = reason
		close(r.done)
		r.room.Signal()
	}
	return r.err
}

// receive adds the next request to the batch. Before anything that could wait, it submits the batch.
func (r *relay) receive(to Session) error {
	if !r.wire.HasRequest() {
		r.submit(to)
	}
	h, err := r.wire.ReadRequest()
	if err != nil {
		return err
	}
	command := Command(h.Command)
	size := 0
	if command == Read || command == Write {
		if h.Length > MaxTransfer {
			return fmt.Errorf("%w: a transfer of %d bytes", errProtocol, h.Length)
		}
		size = int(h.Length)
	}
	q, err := r.acquire(to, size)
	if err != nil {
		return err
	}
	*q = Request{
		Command: command, Offset: int64(h.Offset), Length: int64(h.Length), Data: q.Data, Tag: h.Cookie, Receiver: r,
	}
	if command == Write {
		if !r.wire.HasPayload(size) {
			r.submit(to)
		}
		if err := r.wire.ReadPayload(q.Data); err != nil {
			return err
		}
	}
	r.batch = append(r.batch, q)
	return nil
}

func (r *relay) submit(to Session) {
	if len(r.batch) > 0 {
		to.Submit(r.batch)
		r.batch = r.batch[:0]
	}
}

// acquire waits for a free request with size bytes of Data.
func (r *relay) acquire(to Session, size int) (*Request, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.err == nil {
		if q := r.take(size); q != nil {
			return q, nil
		}
		if len(r.batch) == 0 {
			r.room.Wait()
			continue
		}
		r.mu.Unlock()
		r.submit(to)
		r.mu.Lock()
	}
	return nil, r.err
}

func (r *relay) take(size int) *Request {
	if r.free.Empty() {
		return nil
	}
	var data []byte
	if size > 0 {
		if data = r.buffers.get(size); data == nil {
			return nil
		}
	}
	q := r.free.Pop()
	q.Data = data
	return q
}

// Complete implements Receiver. If nobody is sending and the socket has room, the caller sends the replies itself,
// which saves waking another thread.
func (r *relay) Complete(batch []*Request) {
	r.mu.Lock()
	for _, q := range batch {
		r.ready.Push(q)
	}
	busy := r.sending
	r.sending = true
	r.mu.Unlock()
	if busy {
		return
	}
	for r.nextReplies() {
		if !r.wire.TrySend() {
			r.unsent <- struct{}{}
			return
		}
	}
}

// sendRest sends the replies for which Complete would have to wait.
func (r *relay) sendRest() {
	for {
		select {
		case <-r.done:
			return
		case <-r.unsent:
		}
		for more := true; more; more = r.nextReplies() {
			if err := r.wire.Send(); err != nil {
				_ = r.stop(err)
				return
			}
		}
	}
}

// nextReplies frees the requests whose replies were sent, and encodes the replies that are ready. If there are none,
// the caller loses the sender's role.
func (r *relay) nextReplies() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, q := range r.replies {
		if q.Data != nil {
			r.buffers.put(q.Data)
		}
		r.free.Push(q)
	}
	r.room.Signal()
	r.replies = r.replies[:0]
	for !r.ready.Empty() {
		q := r.ready.Pop()
		r.replies = append(r.replies, q)
		var payload []byte
		if q.Command == Read && q.Err == nil {
			payload = q.Data
		}
		r.wire.AddReply(q.Tag, errnoOf(q.Err), payload)
	}
	r.sending = len(r.replies) > 0
	return r.sending
}
