package mux

import (
	"errors"
	"fmt"
	"time"

	"lunar/datapath/wire/nbd"
)

const (
	// sweepInterval is the precision of a connection's timeouts.
	sweepInterval = time.Second
	// silenceLimit is how long a peer may send nothing while the cancellation of a change is unacknowledged.
	silenceLimit = 100 * time.Millisecond
)

// scheduleSweep has the connection swept soon. Any goroutine may call it.
func (cc *clientConn) scheduleSweep() {
	if !cc.sweepDue.Swap(true) {
		post(cc.lane, func() {
			cc.sweepDue.Store(false)
			post(cc.lane, cc.sweep) // behind the requests that were posted while the sweep was due
		})
	}
}

func (cc *clientConn) startTicker() {
	if cc.ticker != nil {
		return
	}
	cc.ticker = after(cc.lane, sweepInterval, func() {
		cc.ticker = nil
		cc.sweep()
		switch {
		case len(cc.streams) > 0:
			cc.startTicker()
		case cc.conn != nil:
			cc.conn.fail(errors.New("it is idle"))
		}
	})
}

// sweep ends the requests that are abandoned or overdue, and forgets the streams that are no longer used.
func (cc *clientConn) sweep() {
	now := time.Now()
	for s := range cc.streams {
		if s.path.closed.Load() || s.queue.len()+len(s.sent) == 0 && now.Sub(s.active) > s.path.opts.Idle {
			s.retire()
		} else {
			s.sweep(now)
		}
	}
}

func (s *stream) retire() {
	s.reset(nbd.ErrClosed)
	s.failQueued(nbd.ErrClosed)
	s.retired = true
	delete(s.clientConn.streams, s)
	s.path.streams.Delete(s.key)
}

func (s *stream) sweep(now time.Time) {
	if limit := s.path.opts.DialTimeout; s.id != 0 && !s.open && now.Sub(s.active) > limit {
		cause := fmt.Errorf("the image was not opened in %v", limit)
		s.reset(cause)
		s.failQueued(unsent(cause))
	}
	if cause := s.sweepSent(now); cause != nil {
		s.reset(cause)
	}
	for range s.queue.len() {
		req := s.queue.pop()
		if err := req.checkUnsent(now); err != nil {
			req.finish(err)
		} else {
			s.queue.push(req)
		}
	}
	if s.queue.len() > 0 {
		s.clientConn.wake(s)
	}
}

// sweepSent fails the abandoned requests that were sent, and returns why the stream must be reset, or nil. The reply to
// an abandoned read or flush is simply discarded.
func (s *stream) sweepSent(now time.Time) (reset error) {
	for cookie, r := range s.sent {
		if limit := s.path.opts.CallTimeout; now.Sub(r.at) > limit {
			reset = fmt.Errorf("a request was not answered in %v", limit)
		}
		if r.pending == nil {
			continue
		}
		cause := r.pending.Owner.Abandoned(now, true)
		if cause == nil {
			continue
		}
		s.abandoned += r.cost
		if r.pending.kind.isChange() {
			s.clientConn.cancelled = s.id
		}
		if r.pending.kind.isChange() || s.abandoned > window/4 {
			reset = errors.New("another request of the image was abandoned")
		}
		r.pending.finish(unanswered(cause))
		r.pending = nil
		s.sent[cookie] = r
	}
	return reset
}

// watchSilence resets the connection if the peer neither acknowledges a cancellation nor sends anything else.
func (cc *clientConn) watchSilence() {
	if cc.cancelled == 0 || cc.silence != nil {
		return
	}
	c, receives := cc.conn, cc.conn.receives
	cc.silence = after(cc.lane, silenceLimit, func() {
		cc.silence = nil
		if c.receives == receives {
			c.fail(errors.New("the peer has not acknowledged a cancellation"))
		}
		cc.watchSilence()
	})
}
