package mux

import (
	"errors"
	"time"

	"lunar/datapath/wire/nbd"
)

// window bounds the cost of a volume's requests on a link. One image gets half of it, which is 512 small requests.
// Each image may always have one request.
const window = 16 << 20

// stream holds an image's calls. Only the lane of its link uses it.
type stream struct {
	path *DataPath
	key  imageKey
	link *link

	id      uint64    // 0 until kindOpen is sent, and after a reset
	open    bool      // the server has confirmed id
	active  time.Time // when kindOpen or the last request was sent
	ready   bool      // it is in link.ready
	retired bool      // the DataPath has forgotten it

	queue     fifo[*call]
	sent      map[uint64]sentRequest // by cookie; nil until the link knows the stream
	used      int64                  // cost of sent
	abandoned int64                  // the part of used for which no call waits
}

type sentRequest struct {
	call *call // nil if it is abandoned
	cost int64
	at   time.Time
}

var errLate = unsent(errors.New("the change has waited too long"))

func (s *stream) enqueue(k *call) {
	switch {
	case s.path.closed.Load():
		k.finish(nbd.ErrClosed)
		return
	case s.retired:
		s.path.dispatch(s.link.laneIndex, k)
		return
	case s.sent == nil:
		s.sent = map[uint64]sentRequest{}
		s.active = time.Now()
		s.link.streams[s] = struct{}{}
		s.link.startTicker()
	}
	if k.kind == kindDrain && s.open {
		k.finish(nil)
		return
	}
	s.queue.push(k)
	s.link.wake(s)
}

// writeNext opens the stream or sends its first call. It reports whether the stream wants another turn. Otherwise an
// answer or a new call wakes it.
func (s *stream) writeNext(now time.Time) bool {
	if s.queue.len() == 0 {
		return false
	}
	l := s.link
	if s.id == 0 {
		l.serial++
		s.id = l.serial
		s.active = now
		l.byID[s.id] = s
		l.conn.write(&header{kind: kindOpen, stream: s.id}, []byte(s.path.fallback.NextName(s.key.image, s.key.epoch)))
	}
	cost := costOf(len(s.queue.first().Buf))
	if !s.open || s.used > 0 && s.used+cost > window-s.path.used[l.index]-cost {
		return false
	}
	k := s.queue.pop()
	if err := k.checkUnsent(now); err != nil {
		k.finish(err)
		return true
	}
	l.serial++
	s.sent[l.serial] = sentRequest{call: k, cost: cost, at: now}
	s.charge(cost)
	l.lane.AddPending(1)
	s.active = now
	h := header{kind: k.kind, fua: k.FUA, stream: s.id, cookie: l.serial, off: k.Off, length: uint32(k.length), deadline: k.Limit.Stated}
	if k.kind == kindWrite {
		l.conn.write(&h, k.Buf)
	} else {
		l.conn.write(&h, nil)
	}
	return s.queue.len() > 0
}

// checkUnsent returns why a queued call must not be sent any more, or nil.
func (k *call) checkUnsent(now time.Time) error {
	if cause := k.Owner.Abandoned(now, false); cause != nil {
		return unsent(cause)
	}
	if k.Limit.IsAborted() || !k.Limit.Deadline.IsZero() && !now.Before(k.Limit.Deadline) {
		return errLate
	}
	return nil
}

func (s *stream) charge(cost int64) {
	s.used += cost
	s.path.used[s.link.index] += cost
}

// opened handles kindOpened.
func (s *stream) opened(h *header) error {
	message, err := s.link.conn.readText()
	switch {
	case err != nil:
		return err
	case s.open:
		return violation("stream %d was confirmed twice", s.id)
	case h.status != 0:
		refusal := statusError(h.status, message)
		s.reset(refusal)
		s.failQueued(refusal)
		return nil
	}
	s.open = true
	for range s.queue.len() {
		s.enqueue(s.queue.pop()) // completes the drains
	}
	return nil
}

// replied handles kindReply.
func (s *stream) replied(h *header) error {
	r, ok := s.sent[h.cookie]
	if !ok {
		return violation("a reply to request %d, which is not in flight", h.cookie)
	}
	var result error
	switch {
	case h.status != 0:
		message, err := s.link.conn.readText()
		if err != nil {
			return err
		}
		result = statusError(h.status, message)
	case r.call != nil && r.call.kind == kindRead:
		if err := s.link.conn.readPayload(r.call.Buf); err != nil {
			return err
		}
	}
	delete(s.sent, h.cookie)
	s.charge(-r.cost)
	s.link.lane.AddPending(-1)
	if r.call != nil {
		r.call.finish(result)
	} else {
		s.abandoned -= r.cost
	}
	if h.status == statusNoStream {
		s.reset(errors.New("the coordinator has ended the stream"))
	}
	if s.queue.len() > 0 {
		s.link.wake(s)
	}
	return nil
}

// reset closes the stream at the server, and fails the calls that were sent. The caller fails the queued calls or
// wakes the stream, which then opens again. cause must not wrap protocol.ErrUnsent while calls are in flight.
func (s *stream) reset(cause error) {
	if s.id == 0 {
		return
	}
	l := s.link
	for _, r := range s.sent {
		if r.call == nil {
			continue
		}
		if r.call.kind.isChange() {
			l.cancelled = s.id
		}
		r.call.finish(unanswered(cause))
	}
	l.lane.AddPending(-len(s.sent))
	clear(s.sent)
	s.charge(-s.used)
	if l.conn != nil {
		l.closes.push(s.id)
		l.conn.schedule()
		l.watchSilence()
	}
	delete(l.byID, s.id)
	s.id = 0
	s.open = false
	s.abandoned = 0
}

func (s *stream) failQueued(err error) {
	for s.queue.len() > 0 {
		s.queue.pop().finish(err)
	}
}
