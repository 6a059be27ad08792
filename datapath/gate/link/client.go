package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"lunar/datapath/wire/nbd"
)

var errClosed = errors.New("closed by its gate")

// Connect asks the copy server behind conn for a session. It takes conn over, and ctx bounds only the handshake. If the
// server refuses, the error is a *Refusal. Put nbd.Coalesce beneath a TLS connection.
func Connect(ctx context.Context, conn net.Conn, h Hello) (Session, error) {
	stop := context.AfterFunc(ctx, func() { hangUp(conn) })
	disk, err := greet(conn, h)
	if !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		hangUp(conn)
		return nil, fmt.Errorf("copy %s of volume %s: %w", h.Copy, h.Volume, err)
	}
	c := &client{Ending: NewEnding(), disk: disk, conn: conn, wire: nbd.NewTransmission(conn, Window)}
	c.sendable.L = &c.mu
	for slot := range uint64(Window) {
		c.free = append(c.free, slot)
	}
	go c.run()
	return c, nil
}

func greet(conn net.Conn, h Hello) (Disk, error) {
	if err := writeHello(conn, h); err != nil {
		return Disk{}, err
	}
	return readAnswer(conn)
}

// client is a Session over a connection. Submit sends what the socket takes at once, which saves waking another
// thread. One goroutine sends all other requests that wait, and another one receives.
type client struct {
	*Ending
	disk Disk
	conn net.Conn
	wire *nbd.Transmission

	mu       sync.Mutex // guards what follows
	sendable sync.Cond
	waiting  Queue
	sent     [Window]*Request // a request's cookie is its index
	free     []uint64         // indexes of sent
	sending  bool             // the goroutine in send has the batch, or must take it
	stopped  bool             // the goroutines have ended
}

func (c *client) Disk() Disk { return c.disk }

func (c *client) Close() { c.end(errClosed) }

func (c *client) Submit(batch []*Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped {
		c.Fail(batch...)
		return
	}
	for _, r := range batch {
		if r.Err = c.disk.Check(r); r.Err != nil { // it may not even fit into a header
			c.completeLater(r)
		} else {
			c.waiting.Push(r)
		}
	}
	if !c.sending && c.Err() == nil && c.gather() && !c.wire.TrySend() {
		c.sending = true
		c.sendable.Signal()
	}
}

func (c *client) end(reason error) {
	c.End(reason)
	hangUp(c.conn)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sendable.Signal()
}

// run fails the remaining requests only after both goroutines have ended. Otherwise a receiver could reuse Data that
// the sender is still writing, and the copy would store other data at that offset.
func (c *client) run() {
	var sender sync.WaitGroup
	sender.Go(func() { c.end(c.send()) })
	c.end(c.receive())
	sender.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	for _, r := range &c.sent {
		if r != nil {
			c.Fail(r)
		}
	}
	for !c.waiting.Empty() {
		c.Fail(c.waiting.Pop())
	}
}

func (c *client) send() error {
	for {
		if err := c.awaitBatch(); err != nil {
			return err
		}
		for more := true; more; more = c.nextBatch() {
			if err := c.wire.Send(); err != nil {
				return err
			}
		}
	}
}

func (c *client) awaitBatch() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.Err() == nil && !c.sending {
		c.sendable.Wait()
	}
	return c.Err()
}

func (c *client) nextBatch() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sending = c.Err() == nil && c.gather()
	return c.sending
}

// gather adds as many waiting requests to the batch as the window allows, and reports whether there were any.
func (c *client) gather() (added bool) {
	for !c.waiting.Empty() && len(c.free) > 0 {
		r := c.waiting.Pop()
		cookie := c.free[len(c.free)-1]
		c.free = c.free[:len(c.free)-1]
		c.sent[cookie] = r
		c.encode(r, cookie)
		added = true
	}
	return added
}

// encode adds r to the batch.
func (c *client) encode(r *Request, cookie uint64) {
	var payload []byte
	if r.Command == Write {
		payload = r.Data
	}
	c.wire.AddRequest(nbd.Header{
		Command: uint16(r.Command), Cookie: cookie, Offset: uint64(r.Offset), Length: uint32(r.Length),
	}, payload)
}

// receive completes requests, in one batch for all the replies that have arrived together.
func (c *client) receive() error {
	batch := make([]*Request, 0, Window)
	for {
		r, err := c.receiveOne()
		if err != nil {
			Complete(batch)
			return err
		}
		batch = append(batch, r)
		if len(batch) == cap(batch) || !c.wire.HasReply() {
			Complete(batch)
			batch = batch[:0]
		}
	}
}

func (c *client) receiveOne() (*Request, error) {
	cookie, errno, err := c.wire.ReadReply()
	if err != nil {
		return nil, err
	}
	r := c.lookUp(cookie)
	switch {
	case r == nil:
		return nil, fmt.Errorf("%w: a reply to the unknown request %d", errProtocol, cookie)
	case errno == nbd.ESHUTDOWN:
		return nil, errors.New("ended by its copy server")
	case errno != 0:
		r.Err = errorOf(r, errno)
	case r.Command == Read:
		if err := c.wire.ReadPayload(r.Data); err != nil {
			return nil, err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent[cookie] = nil
	c.free = append(c.free, cookie)
	if !c.waiting.Empty() && !c.wire.HasReply() {
		c.sending = true
		c.sendable.Signal()
	}
	return r, nil
}

func (c *client) lookUp(cookie uint64) *Request {
	if cookie >= Window {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sent[cookie]
}
