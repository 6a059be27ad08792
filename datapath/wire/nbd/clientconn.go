package nbd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"lunar/datapath/protocol"
)

// callState says which goroutine owns a call's buffer.
type callState uint8

const (
	queued    callState = iota // the caller; not a byte was sent
	sending                    // the writer: a payload on its way out
	sent                       // nobody, until the answer comes
	receiving                  // the reader
	answered                   // the writer still, although the answer is there
	abandoned                  // the caller again; the reply is discarded
)

// pendingCall is a client's request in flight. It occupies a slot of its connection, whose mu
// guards it.
type pendingCall struct {
	requestHeader
	state callState
	limit protocol.Limit
	buf   []byte
	err   error
	began time.Time
	spans []readSpan    // of a reply in several chunks
	done  chan struct{} // one token, when the call has ended and its buffer is free
}

// readSpan is a part of a read that has arrived.
type readSpan struct{ from, to uint64 }

// clientConn is one connection, with a reader, a writer and a slot per call in flight. A cookie
// combines the slot's index with its use count, so that a duplicate reply is detected.
type clientConn struct {
	set    *connSet
	conn   *negotiatedConn
	tokens chan struct{} // a semaphore of ClientOptions.Window
	wake   chan struct{} // for the writer
	ended  chan struct{} // closed by stop

	mu        sync.Mutex // guards what follows
	slots     []*pendingCall
	uses      []uint32
	free      []uint16
	queue     []*pendingCall
	abandoned int // calls that are abandoned
	closed    bool
}

func newClientConn(s *connSet, x *negotiatedConn) *clientConn {
	n := s.opts.Window
	c := &clientConn{set: s, conn: x, tokens: make(chan struct{}, n), wake: make(chan struct{}, 1), ended: make(chan struct{}),
		slots: make([]*pendingCall, n), uses: make([]uint32, n)}
	for i := range n {
		c.free = append(c.free, uint16(n-1-i))
	}
	return c
}

func (c *clientConn) start() {
	var writer sync.WaitGroup
	writer.Add(1)
	c.set.wg.Add(2)
	go func() {
		defer c.set.wg.Done()
		defer writer.Done()
		c.write()
	}()
	go func() {
		defer c.set.wg.Done()
		err := c.read()
		c.set.fail(err)
		writer.Wait()
		c.failCalls()
	}()
}

// stop makes reader and writer end.
func (c *clientConn) stop() {
	close(c.ended)
	_ = c.conn.raw.Close()
}

// failCalls fails every call. Reader and writer must have stopped using the buffers.
func (c *clientConn) failCalls() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for i, k := range c.slots {
		if k != nil {
			c.slots[i] = nil
			k.err = c.set.reason()
			k.done <- struct{}{}
		}
	}
}

func newCall(r requestHeader, p []byte) *pendingCall {
	return &pendingCall{requestHeader: r, buf: p, done: make(chan struct{}, 1)}
}

// do makes one call and waits for its end.
func (c *clientConn) do(ctx context.Context, r requestHeader, p []byte) error {
	select {
	case c.tokens <- struct{}{}:
	default:
		select {
		case c.tokens <- struct{}{}:
		case <-ctx.Done():
			return fmt.Errorf("nbd: window of %d requests: %w: %w", len(c.slots), protocol.ErrUnsent, ctx.Err())
		case <-c.ended:
			return notSent(c.set.reason())
		}
	}
	k := newCall(r, p)
	k.limit = protocol.LimitOf(ctx)
	if !c.enqueue(k) {
		<-c.tokens
		return notSent(c.set.reason())
	}
	select {
	case <-k.done:
	case <-ctx.Done():
		if !c.abandon(k) { // the reader will free its slot and token
			return fmt.Errorf("nbd: %w: %w", protocol.ErrUnreachable, ctx.Err())
		}
		if <-k.done; k.err != nil {
			k.err = fmt.Errorf("%w: %w", ctx.Err(), k.err)
		}
	}
	<-c.tokens
	return k.err
}

func (c *clientConn) enqueue(k *pendingCall) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	slot := c.free[len(c.free)-1]
	c.free = c.free[:len(c.free)-1]
	c.uses[slot]++
	k.cookie = uint64(c.uses[slot])<<16 | uint64(slot)
	c.slots[slot] = k
	c.queue = append(c.queue, k)
	if len(c.queue) == 1 {
		select {
		case c.wake <- struct{}{}:
		default:
		}
	}
	return true
}

// release frees a call's slot. The caller holds mu.
func (c *clientConn) release(k *pendingCall) {
	slot := uint16(k.cookie)
	if c.slots[slot] == k { // DISC has none
		c.slots[slot] = nil
		c.free = append(c.free, slot)
	}
}

// abandon gives up a call whose ctx has ended. It reports whether the caller must wait for done,
// which then follows promptly.
func (c *clientConn) abandon(k *pendingCall) (wait bool) {
	c.mu.Lock()
	if len(k.done) > 0 {
		c.mu.Unlock()
		return true
	}
	harmless := k.command == cmdRead || k.command == cmdFlush
	switch {
	case k.state == queued:
		c.unqueue(k)
		c.mu.Unlock()
		return true
	case k.state == sent && harmless && c.abandoned < len(c.slots)/2:
		k.state, k.buf = abandoned, nil
		c.abandoned++
		c.mu.Unlock()
		return false
	}
	c.mu.Unlock()
	c.set.fail(fmt.Errorf("nbd: command %d was given up after it was sent", k.command))
	return true
}

// unqueue fails a call of which nothing was sent. The caller holds mu.
func (c *clientConn) unqueue(k *pendingCall) {
	for i, q := range c.queue {
		if q == k {
			c.queue = append(c.queue[:i], c.queue[i+1:]...)
			break
		}
	}
	c.release(k)
	k.err = errNotSent
	k.done <- struct{}{}
}

var errNotSent = fmt.Errorf("nbd: %w", protocol.ErrUnsent)

// notSent marks an ErrUnreachable as that of a call which has had no effect.
func notSent(err error) error {
	if errors.Is(err, protocol.ErrUnreachable) {
		return fmt.Errorf("%w: %w", protocol.ErrUnsent, err)
	}
	return err
}
