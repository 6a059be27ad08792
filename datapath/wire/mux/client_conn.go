package mux

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

// clientConn is the client's end of a connection, which it dials again when needed.
type clientConn struct {
	index      int // among the peer's connections
	laneIndex  int
	lane       lane
	sweepDue   atomic.Bool
	background sync.WaitGroup // dials, and sockets that are being closed

	// Only the lane uses the remaining fields.
	conn       *conn        // nil while there is no connection
	dropQueued func() error // see nbd.Discard; may be nil
	cancelDial func()       // nil unless a dial runs
	backoff    dialBackoff
	stopped    bool

	streams map[*stream]struct{}
	byID    map[uint64]*stream // those that are opening or open
	serial  uint64             // the last stream ID or cookie
	ready   fifo[*stream]      // streams that may have something to send
	ticker  *time.Timer        // runs while there are streams

	closes    fifo[uint64] // IDs for kindClose
	cancelled uint64       // ID of the last stream closed with a change in flight, until that is acknowledged
	silence   *time.Timer  // not nil while the peer's silence is timed
}

func newClientConn(index, laneIndex int, l lane) *clientConn {
	return &clientConn{index: index, laneIndex: laneIndex, lane: l, streams: map[*stream]struct{}{}, byID: map[uint64]*stream{}}
}

// wake has a stream's queue sent.
func (cc *clientConn) wake(s *stream) {
	if !s.ready {
		s.ready = true
		cc.ready.push(s)
	}
	switch {
	case cc.conn != nil:
		cc.conn.schedule()
	case cc.cancelDial == nil:
		cc.startDial(s.path)
	}
}

// The delay between two dials grows within these bounds while they fail.
const (
	minBackoff = 10 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
)

// dialBackoff paces the dials to one server. The zero value allows a dial at once.
type dialBackoff struct {
	step time.Duration
	next time.Time
}

// delay returns how long the next dial has to wait.
func (b *dialBackoff) delay() time.Duration { return max(time.Until(b.next), 0) }

// record notes the result of a dial.
func (b *dialBackoff) record(err error) {
	b.step = min(max(2*b.step, minBackoff), maxBackoff)
	if err == nil {
		b.step = 0
	}
	b.next = time.Now().Add(max(b.step, minBackoff))
}

// startDial connects in the background.
//
//nolint:contextcheck,nolintlint // all requests share the dial; contextcheck reads this line itself, unseen by nolintlint
func (cc *clientConn) startDial(d *DataPath) {
	delay := cc.backoff.delay()
	ctx, cancel := context.WithTimeout(context.Background(), delay+d.opts.DialTimeout)
	cc.cancelDial = cancel
	cc.background.Go(func() {
		defer cancel()
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
		u, err := d.dial(ctx)
		_ = runOn(cc.lane, func() error { // fails only if the engine has closed
			cc.dialed(u, err)
			return nil
		})
		if err == nil {
			_ = u.Conn.Close()
		}
	})
	uring.Delegate()
}

// dial waits for its turn among the dials to the peer, and connects.
func (d *DataPath) dial(ctx context.Context) (*nbd.Upgraded, error) {
	select {
	case d.peer.dials <- struct{}{}:
		defer func() { <-d.peer.dials }()
	case <-ctx.Done():
		return nil, fmt.Errorf("dial %s: %w", d.opts.Address, ctx.Err())
	}
	return d.client.dial(ctx, nbd.DialOptions{Address: d.opts.Address, TLS: d.opts.TLS, Wrap: d.opts.Wrap})
}

func (cc *clientConn) dialed(u *nbd.Upgraded, err error) {
	cc.cancelDial = nil
	if cc.stopped || len(cc.streams) == 0 {
		return
	}
	var s socket
	if err == nil {
		s, err = cc.lane.attach(u.Conn)
	}
	cc.backoff.record(err)
	if err != nil {
		cc.resetStreams(err)
		return
	}
	if queue, ok := u.Conn.(interface{ DropQueued() error }); ok {
		cc.dropQueued = queue.DropQueued
	}
	cc.conn = newConn(cc.lane, s, cc, u.Secret, fromServer, fromClient)
	cc.conn.schedule()
}

// resetStreams fails all requests while there is no connection.
func (cc *clientConn) resetStreams(cause error) {
	for s := range cc.streams {
		s.reset(cause)
		s.failQueued(unsent(cause))
		s.ready = false
	}
	cc.ready = fifo[*stream]{}
}

func unsent(cause error) error { return fmt.Errorf("mux: %w: %w", protocol.ErrUnsent, cause) }

func unanswered(cause error) error {
	return fmt.Errorf("mux: %w: %w", protocol.ErrUnreachable, cause)
}

// failed implements endpoint.
func (cc *clientConn) failed(err error) {
	s, drop := cc.conn.socket, cc.dropQueued
	cc.conn = nil
	cc.resetStreams(fmt.Errorf("connection lost: %w", err))
	hasChanges := cc.cancelled != 0
	cc.closes = fifo[uint64]{}
	cc.cancelled = 0
	cc.background.Add(1)
	if !hasChanges || drop == nil {
		s.Close(cc.background.Done)
		return
	}
	go func() {
		_ = drop() // first, or it would drop the reset too
		if !post(cc.lane, func() { s.Close(cc.background.Done) }) {
			cc.background.Done()
		}
	}()
	uring.Delegate()
}

// shutDown ends a connection that has no DataPath any more.
func (cc *clientConn) shutDown() {
	cc.stopped = true
	if cc.ticker != nil {
		cc.ticker.Stop()
	}
	if cc.cancelDial != nil {
		cc.cancelDial()
	}
	if cc.conn != nil {
		cc.conn.fail(nbd.ErrClosed)
	}
}

// writeNext implements endpoint. Closes go first, and the streams take turns.
func (cc *clientConn) writeNext(now time.Time) bool {
	switch {
	case cc.closes.len() > 0:
		cc.conn.write(&header{kind: kindClose, stream: cc.closes.pop()}, nil)
	case cc.ready.len() > 0:
		s := cc.ready.pop()
		s.ready = s.writeNext(now)
		if s.ready {
			cc.ready.push(s)
		}
	default:
		return false
	}
	return true
}

// handle implements endpoint.
func (cc *clientConn) handle(h *header) error {
	s := cc.byID[h.stream]
	switch {
	case h.kind < kindOpened:
		return violation("the server sent a frame of kind %d", h.kind)
	case h.kind == kindClosed:
		if h.stream == cc.cancelled {
			cc.cancelled = 0
		}
		return nil
	case s == nil: // closed meanwhile
		return nil
	case h.kind == kindOpened:
		return s.opened(h)
	}
	return s.replied(h)
}

// handled implements endpoint.
func (cc *clientConn) handled() {}

// statusError converts a frame's status and message to the error of a request.
func statusError(status uint32, message string) error {
	if status == statusBusy || status == statusNoStream {
		return unsent(errors.New(message))
	}
	return nbd.StatusError(status, message)
}
