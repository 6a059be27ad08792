package mux

import (
	"errors"
	"time"

	"lunar/datapath/wire/nbd"
)

// window bounds the cost of a volume's requests on a connection. One image gets half of it, which is 512 small requests.
// Each image may always have one request.
const window = 16 << 20

// peerWindow bounds the cost of a volume's requests on all connections together, so that more connections do not ask
// for more of the server's memory. A connection counts towards it in whole steps, so small requests seldom write to the
// counter that the lanes share.
const (
	peerWindow = 64 << 20
	windowStep = 1 << 20
)

// stream holds an image's requests. Only the lane of its connection uses it.
type stream struct {
	path       *DataPath
	key        imageKey
	clientConn *clientConn

	id      uint64    // 0 until kindOpen is sent, and after a reset
	open    bool      // the server has confirmed id
	active  time.Time // when kindOpen or the last request was sent
	ready   bool      // it is in clientConn.ready
	retired bool      // the DataPath has forgotten it

	queue     fifo[*pendingRequest]
	sent      map[uint64]sentRequest // by cookie; nil until the connection knows the stream
	used      int64                  // cost of sent
	abandoned int64                  // the part of used for which no caller waits
}

type sentRequest struct {
	pending *pendingRequest // nil if it is abandoned
	cost    int64
	at      time.Time
}

var errLate = unsent(errors.New("the change has waited too long"))

func (s *stream) enqueue(req *pendingRequest) {
	switch {
	case s.path.closed.Load():
		req.finish(nbd.ErrClosed)
		return
	case s.retired:
		s.path.dispatch(s.clientConn.laneIndex, req)
		return
	case s.sent == nil:
		s.sent = map[uint64]sentRequest{}
		s.active = time.Now()
		s.clientConn.streams[s] = struct{}{}
		s.clientConn.startTicker()
	}
	if req.kind == kindDrain && s.open {
		req.finish(nil)
		return
	}
	s.queue.push(req)
	s.clientConn.wake(s)
}

// writeNext opens the stream or sends its first request. It reports whether the stream wants another turn. Otherwise an
// answer or a new request wakes it.
func (s *stream) writeNext(now time.Time) bool {
	if s.queue.len() == 0 {
		return false
	}
	cc := s.clientConn
	if s.id == 0 {
		cc.serial++
		s.id = cc.serial
		s.active = now
		cc.byID[s.id] = s
		cc.conn.write(&header{kind: kindOpen, stream: s.id}, []byte(s.path.nextName(s.key)))
	}
	cost := costOf(len(s.queue.first().Buf))
	if !s.open || s.used > 0 && s.used+cost > s.freeWindow()-cost {
		return false
	}
	req := s.queue.pop()
	if err := req.checkUnsent(now); err != nil {
		req.finish(err)
		return true
	}
	cc.serial++
	s.sent[cc.serial] = sentRequest{pending: req, cost: cost, at: now}
	s.charge(cost)
	cc.lane.AddPending(1)
	s.active = now
	h := header{
		kind: req.kind, fua: req.FUA, stream: s.id, cookie: cc.serial,
		off: req.Off, length: uint32(req.length), deadline: req.Limit.Stated,
	}
	if req.kind == kindWrite {
		cc.conn.write(&h, req.Buf)
	} else {
		cc.conn.write(&h, nil)
	}
	return s.queue.len() > 0
}

// checkUnsent returns why a queued request must not be sent any more, or nil.
func (req *pendingRequest) checkUnsent(now time.Time) error {
	if cause := req.Owner.Abandoned(now, false); cause != nil {
		return unsent(cause)
	}
	if req.Limit.IsAborted() || !req.Limit.Deadline.IsZero() && !now.Before(req.Limit.Deadline) {
		return errLate
	}
	return nil
}

// freeWindow returns what the volume's windows leave for further requests on the stream's connection.
func (s *stream) freeWindow() int64 {
	return min(window-s.path.used[s.clientConn.index].cost, peerWindow-s.path.usedSteps.Load()*windowStep)
}

func (s *stream) charge(cost int64) {
	s.used += cost
	use := &s.path.used[s.clientConn.index]
	if steps := (use.cost+cost)/windowStep - use.cost/windowStep; steps != 0 {
		s.path.usedSteps.Add(steps)
	}
	use.cost += cost
}

// opened handles kindOpened.
func (s *stream) opened(h *header) error {
	message, err := s.clientConn.conn.readText()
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
		message, err := s.clientConn.conn.readText()
		if err != nil {
			return err
		}
		result = statusError(h.status, message)
	case r.pending != nil && r.pending.kind == kindRead:
		if err := s.clientConn.conn.readPayload(r.pending.Buf); err != nil {
			return err
		}
	}
	delete(s.sent, h.cookie)
	s.charge(-r.cost)
	s.clientConn.lane.AddPending(-1)
	if r.pending != nil {
		r.pending.finish(result)
	} else {
		s.abandoned -= r.cost
	}
	if h.status == statusNoStream {
		s.reset(errors.New("the coordinator has ended the stream"))
	}
	if s.queue.len() > 0 {
		s.clientConn.wake(s)
	}
	return nil
}

// reset closes the stream at the server, and fails the requests that were sent. The caller fails the queued requests or
// wakes the stream, which then opens again. cause must not wrap protocol.ErrUnsent while requests are in flight.
func (s *stream) reset(cause error) {
	if s.id == 0 {
		return
	}
	cc := s.clientConn
	for _, r := range s.sent {
		if r.pending == nil {
			continue
		}
		if r.pending.kind.isChange() {
			cc.cancelled = s.id
		}
		r.pending.finish(unanswered(cause))
	}
	cc.lane.AddPending(-len(s.sent))
	clear(s.sent)
	s.charge(-s.used)
	if cc.conn != nil {
		cc.closes.push(s.id)
		cc.conn.schedule()
		cc.watchSilence()
	}
	delete(cc.byID, s.id)
	s.id = 0
	s.open = false
	s.abandoned = 0
}

func (s *stream) failQueued(err error) {
	for s.queue.len() > 0 {
		s.queue.pop().finish(err)
	}
}
