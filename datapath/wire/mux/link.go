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

// The delay between two dials.
const (
	minBackoff = 10 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
)

// link is the client's end of a connection, which it dials again when needed.
type link struct {
	index      int // among the peer's links
	laneIndex  int
	lane       lane
	sweepDue   atomic.Bool
	background sync.WaitGroup // dials, and sockets that are being closed

	// Only the lane uses the remaining fields.
	conn       *conn        // nil while there is no connection
	dropQueued func() error // see nbd.Discard; may be nil
	cancelDial func()       // nil unless a dial runs
	backoff    time.Duration
	nextDial   time.Time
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

func newLink(index, laneIndex int, l lane) *link {
	return &link{index: index, laneIndex: laneIndex, lane: l, streams: map[*stream]struct{}{}, byID: map[uint64]*stream{}}
}

// wake has a stream's queue sent.
func (l *link) wake(s *stream) {
	if !s.ready {
		s.ready = true
		l.ready.push(s)
	}
	switch {
	case l.conn != nil:
		l.conn.schedule()
	case l.cancelDial == nil:
		l.startDial(s.path)
	}
}

// startDial connects in the background.
//
//nolint:contextcheck,nolintlint // all calls share the dial; contextcheck reads this line itself, unseen by nolintlint
func (l *link) startDial(d *DataPath) {
	delay := max(time.Until(l.nextDial), 0)
	ctx, cancel := context.WithTimeout(context.Background(), delay+d.opts.DialTimeout)
	l.cancelDial = cancel
	l.background.Go(func() {
		defer cancel()
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
		u, err := d.client.dial(ctx, nbd.ClientOptions{Address: d.opts.Address, TLS: d.opts.TLS, Wrap: d.opts.Wrap})
		_ = runOn(l.lane, func() error { // fails only if the engine has closed
			l.dialed(u, err)
			return nil
		})
		if err == nil {
			_ = u.Conn.Close()
		}
	})
	uring.Delegate()
}

func (l *link) dialed(u *nbd.Upgraded, err error) {
	l.cancelDial = nil
	if l.stopped || len(l.streams) == 0 {
		return
	}
	var s socket
	if err == nil {
		s, err = l.lane.attach(u.Conn)
	}
	if err != nil {
		l.backoff = min(max(2*l.backoff, minBackoff), maxBackoff)
		l.nextDial = time.Now().Add(l.backoff)
		l.resetStreams(err)
		return
	}
	l.backoff = 0
	l.nextDial = time.Now().Add(minBackoff)
	if queue, ok := u.Conn.(interface{ DropQueued() error }); ok {
		l.dropQueued = queue.DropQueued
	}
	l.conn = newConn(l.lane, s, l, u.Secret, fromServer, fromClient)
	l.conn.schedule()
}

// resetStreams fails all calls while there is no connection.
func (l *link) resetStreams(cause error) {
	for s := range l.streams {
		if errors.Is(cause, nbd.ErrNoUpgrade) {
			s.path.onlyNBD.Store(true)
		}
		s.reset(cause)
		s.failQueued(unsent(cause))
		s.ready = false
	}
	l.ready = fifo[*stream]{}
}

func unsent(cause error) error { return fmt.Errorf("mux: %w: %w", protocol.ErrUnsent, cause) }

func unanswered(cause error) error { return fmt.Errorf("mux: %w: %w", protocol.ErrUnreachable, cause) }

// failed implements endpoint.
func (l *link) failed(err error) {
	s, drop := l.conn.socket, l.dropQueued
	l.conn = nil
	l.resetStreams(fmt.Errorf("connection lost: %w", err))
	hasChanges := l.cancelled != 0
	l.closes = fifo[uint64]{}
	l.cancelled = 0
	l.background.Add(1)
	if !hasChanges || drop == nil {
		s.Close(l.background.Done)
		return
	}
	go func() {
		_ = drop() // first, or it would drop the reset too
		if !post(l.lane, func() { s.Close(l.background.Done) }) {
			l.background.Done()
		}
	}()
	uring.Delegate()
}

// shutDown ends a link that has no DataPath any more.
func (l *link) shutDown() {
	l.stopped = true
	if l.ticker != nil {
		l.ticker.Stop()
	}
	if l.cancelDial != nil {
		l.cancelDial()
	}
	if l.conn != nil {
		l.conn.fail(nbd.ErrClosed)
	}
}

// writeNext implements endpoint. Closes go first, and the streams take turns.
func (l *link) writeNext(now time.Time) bool {
	switch {
	case l.closes.len() > 0:
		l.conn.write(&header{kind: kindClose, stream: l.closes.pop()}, nil)
	case l.ready.len() > 0:
		s := l.ready.pop()
		s.ready = s.writeNext(now)
		if s.ready {
			l.ready.push(s)
		}
	default:
		return false
	}
	return true
}

// handle implements endpoint.
func (l *link) handle(h *header) error {
	s := l.byID[h.stream]
	switch {
	case h.kind < kindOpened:
		return violation("the server sent a frame of kind %d", h.kind)
	case h.kind == kindClosed:
		if h.stream == l.cancelled {
			l.cancelled = 0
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
func (l *link) handled() {}

// statusError converts a frame's status and message to the error of a call.
func statusError(status uint32, message string) error {
	if status == statusBusy || status == statusNoStream {
		return unsent(errors.New(message))
	}
	return nbd.StatusError(status, message)
}
