package mux

import (
	"errors"
	"fmt"
	"time"

	"lunar/datapath/wire/nbd"
)

const (
	// sweepInterval is the precision of a link's timeouts.
	sweepInterval = time.Second
	// silenceLimit is how long a peer may send nothing while the cancellation of a change is unacknowledged.
	silenceLimit = 100 * time.Millisecond
)

// scheduleSweep has the link swept soon. Any goroutine may call it.
func (l *link) scheduleSweep() {
	if !l.sweepDue.Swap(true) {
		post(l.lane, func() {
			l.sweepDue.Store(false)
			post(l.lane, l.sweep) // behind the calls that were posted while the sweep was due
		})
	}
}

func (l *link) startTicker() {
	if l.ticker != nil {
		return
	}
	l.ticker = after(l.lane, sweepInterval, func() {
		l.ticker = nil
		l.sweep()
		switch {
		case len(l.streams) > 0:
			l.startTicker()
		case l.conn != nil:
			l.conn.fail(errors.New("it is idle"))
		}
	})
}

// sweep ends the calls that are abandoned or overdue, and forgets the streams that are no longer used.
func (l *link) sweep() {
	now := time.Now()
	for s := range l.streams {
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
	delete(s.link.streams, s)
	s.path.mu.Lock()
	defer s.path.mu.Unlock()
	delete(s.path.streams, s.key)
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
		k := s.queue.pop()
		if err := k.checkUnsent(now); err != nil {
			k.finish(err)
		} else {
			s.queue.push(k)
		}
	}
	if s.queue.len() > 0 {
		s.link.wake(s)
	}
}

// sweepSent fails the abandoned calls that were sent, and returns why the stream must be reset, or nil. The reply to
// an abandoned read or flush is simply discarded.
func (s *stream) sweepSent(now time.Time) (reset error) {
	for cookie, r := range s.sent {
		if limit := s.path.opts.CallTimeout; now.Sub(r.at) > limit {
			reset = fmt.Errorf("a request was not answered in %v", limit)
		}
		if r.call == nil {
			continue
		}
		cause := r.call.Owner.Abandoned(now, true)
		if cause == nil {
			continue
		}
		s.abandoned += r.cost
		if r.call.kind.isChange() {
			s.link.cancelled = s.id
		}
		if r.call.kind.isChange() || s.abandoned > window/4 {
			reset = errors.New("another request of the image was abandoned")
		}
		r.call.finish(unanswered(cause))
		r.call = nil
		s.sent[cookie] = r
	}
	return reset
}

// watchSilence resets the connection if the peer neither acknowledges a cancellation nor sends anything else.
func (l *link) watchSilence() {
	if l.cancelled == 0 || l.silence != nil {
		return
	}
	c, receives := l.conn, l.conn.receives
	l.silence = after(l.lane, silenceLimit, func() {
		l.silence = nil
		if c.receives == receives {
			c.fail(errors.New("the peer has not acknowledged a cancellation"))
		}
		l.watchSilence()
	})
}
