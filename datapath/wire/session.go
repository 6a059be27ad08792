package wire

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// Reasons for which turns and holders end.
var (
	errSuperseded = fmt.Errorf("another stream of this node came after: %w", protocol.ErrUnreachable)
	errNoTurn     = fmt.Errorf("the call came after the end of its stream: %w", protocol.ErrUnsent)
	errSilent     = fmt.Errorf("no sign of life: %w", protocol.ErrUnreachable)
	errRestarted  = fmt.Errorf("the node's process was replaced: %w", protocol.ErrUnreachable)
	errEnded      = fmt.Errorf("the term has ended here: %w: %w", protocol.ErrStale, unix.ESTALE)
	errStopped    = fmt.Errorf("the server has stopped: %w", protocol.ErrUnreachable)
	errBroken     = fmt.Errorf("the stream broke: %w", protocol.ErrUnreachable)
)

// sessionKey names a session.
type sessionKey struct {
	volume string
	epoch  uint64
	node   protocol.NodeID
}

// nodeSession is the server's state for one node, volume and term. It outlives the node's streams.
type nodeSession struct {
	key       sessionKey
	id        uint64 // random
	coord     Backend
	limits    Limits
	switching chan struct{} // a lock that serializes switchTurn
	calls     chan struct{} // a slot per call under way
	waits     chan struct{} // a slot per wait for a lock
	attaches  chan struct{}
	recalls   chan struct{}

	mu          sync.Mutex // guards what follows
	incarnation uint64
	turn        *sessionTurn // the current turn; nil before the first
	out         outbox
	holders     map[uint32]*remoteHolder
	closeErr    error // why it has ended, or nil
}

func newNodeSession(key sessionKey, c Backend, l Limits) *nodeSession {
	return &nodeSession{
		key: key, id: randomID(), coord: c, limits: l,
		switching: make(chan struct{}, 1), calls: make(chan struct{}, l.Calls), waits: make(chan struct{}, l.Waits),
		attaches: make(chan struct{}, l.Attaches), recalls: make(chan struct{}, l.Recalls),
		out: newOutbox(l.Window), holders: map[uint32]*remoteHolder{},
	}
}

// switchTurn makes t the current turn, once every call of the previous turn has returned. It
// detaches the holders that the node no longer has. On return, calls of t may begin.
func (s *nodeSession) switchTurn(ctx context.Context, t *sessionTurn, hello *wirepb.Hello, received uint64) error {
	if err := acquire(ctx, s.switching); err != nil {
		return err
	}
	defer func() { <-s.switching }()
	if ctx.Err() != nil { // the node may have a later turn already, and holders that this Hello does not list
		return context.Cause(ctx)
	}
	if err := s.endCalls(ctx, hello.GetIncarnation()); err != nil {
		return err
	}
	if err := s.coord.Hello(ctx, s.key.node, hello.GetIncarnation()); err != nil {
		return err
	}
	if c, ok := s.coord.(stallAwaiter); ok && !hello.GetReportsStalls() {
		c.ExpectNoStalls(s.key.node)
	}
	s.pruneHolders(ctx, hello)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closeErr != nil {
		return s.closeErr
	}
	if hello.GetSession() != s.id {
		received = 0
	}
	s.out.resume(received)
	s.turn, s.incarnation = t, hello.GetIncarnation()
	t.welcome()
	return nil
}

// endCalls ends the previous turn and waits for its calls. It refuses an outdated incarnation.
func (s *nodeSession) endCalls(ctx context.Context, incarnation uint64) error {
	s.mu.Lock()
	before, known := s.turn, s.incarnation
	s.mu.Unlock()
	if incarnation < known {
		return fmt.Errorf("incarnation %d of node %s after %d: %w", incarnation, s.key.node, known, protocol.ErrStale)
	}
	if before == nil {
		return nil
	}
	before.end(errSuperseded)
	select {
	case <-before.drained():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// pruneHolders removes the holders that hello does not list, or all if the node has restarted.
func (s *nodeSession) pruneHolders(ctx context.Context, hello *wirepb.Hello) {
	held := map[uint32]bool{}
	for _, h := range hello.GetHolders() {
		held[h] = true
	}
	s.mu.Lock()
	replaced := s.incarnation != 0 && hello.GetIncarnation() > s.incarnation
	var gone []*remoteHolder
	for number, h := range s.holders {
		switch {
		case replaced:
			s.drop(h, errRestarted)
			delete(s.holders, number) // the coordinator's Hello has ended it
		case !held[number]:
			s.drop(h, nil)
			gone = append(gone, h)
		}
	}
	s.mu.Unlock()
	for _, h := range gone {
		_ = s.detach(ctx, h) // the next Hello retries a failure
	}
}

// drop stops all messages to a holder and completes its recalls with answer. The caller holds mu.
func (s *nodeSession) drop(h *remoteHolder, answer error) {
	if !h.gone {
		h.gone, h.answer = true, answer
		h.wakeRecalls()
		s.out.remove(h.number, answer)
	}
}

// detach drops a holder and detaches it at the coordinator.
func (s *nodeSession) detach(ctx context.Context, h *remoteHolder) error {
	s.mu.Lock()
	s.drop(h, nil)
	call, id := h.call, h.id
	s.mu.Unlock()
	if err := s.coord.Detach(ctx, call, id); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.holders, h.number)
	return nil
}

// close ends the session permanently.
func (s *nodeSession) close(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closeErr != nil {
		return
	}
	s.closeErr = reason
	for _, h := range s.holders {
		s.drop(h, reason)
	}
	if s.turn != nil {
		s.turn.end(reason)
	}
}

func (s *nodeSession) wake() {
	if s.turn != nil {
		s.turn.wake()
	}
}

// remoteHolder is the protocol.Holder for an image that the node has attached.
type remoteHolder struct {
	s      *nodeSession
	number uint32

	// Guarded by s.mu:
	call    protocol.Call     // once attached
	id      protocol.HolderID // once attached
	started bool              // its first grant is in the outbox
	gone    bool              // it was dropped
	answer  error             // to recalls when gone
	early   *mergedGrants
	waiting []chan struct{} // recalls, until started
}

// start queues the first grant, followed by those published before Attach returned.
func (h *remoteHolder) start(g protocol.Grant, id protocol.HolderID) (sent <-chan struct{}) {
	s := h.s
	s.mu.Lock()
	defer s.mu.Unlock()
	h.call, h.id, h.started = g.Call, id, true
	sent = s.out.add(h.number, g)
	if h.early != nil {
		for _, g := range h.early.grants() {
			s.out.publish(h.number, g)
		}
		h.early = nil
	}
	h.wakeRecalls()
	s.wake()
	return sent
}

func (h *remoteHolder) wakeRecalls() {
	for _, w := range h.waiting {
		close(w)
	}
	h.waiting = nil
}

// Recall implements protocol.Holder. It waits, across reconnections, until the node has returned
// the range or ctx ends.
func (h *remoteHolder) Recall(ctx context.Context, r protocol.Recall) error {
	s := h.s
	if err := acquire(ctx, s.recalls); err != nil {
		return err
	}
	defer func() { <-s.recalls }()
	l, err := h.queueRecall(ctx, r)
	if l == nil {
		return err
	}
	select {
	case err := <-l.answer:
		return err
	case <-ctx.Done():
		s.mu.Lock()
		defer s.mu.Unlock()
		s.out.cancel(l)
		return fmt.Errorf("node %s has not returned %d bytes at %d: %w: %w", s.key.node,
			r.Range.Len, r.Range.Off, unix.ETIMEDOUT, ctx.Err())
	}
}

// queueRecall queues a recall behind the holder's first grant. If it returns no entry, the error is
// the recall's result.
func (h *remoteHolder) queueRecall(ctx context.Context, r protocol.Recall) (*outboxEntry, error) {
	s := h.s
	s.mu.Lock()
	defer s.mu.Unlock()
	for !h.started && !h.gone {
		w := make(chan struct{})
		h.waiting = append(h.waiting, w)
		s.mu.Unlock()
		select {
		case <-w:
		case <-ctx.Done():
		}
		s.mu.Lock()
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
	if h.gone {
		return nil, h.answer
	}
	until, _ := ctx.Deadline()
	l := s.out.recall(h.number, r, until)
	s.wake()
	return l, nil
}

// Publish implements protocol.Holder.
func (h *remoteHolder) Publish(g protocol.Grant) {
	s := h.s
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case h.gone:
	case h.started:
		s.out.publish(h.number, g)
		s.wake()
	case h.early != nil:
		h.early.add(g)
	default:
		h.early = newMergedGrants(g)
	}
}

// randomID returns an unpredictable number.
func randomID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.NativeEndian.Uint64(b[:])
}

// acquire waits for a slot of a semaphore.
func acquire(ctx context.Context, slots chan struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for a slot: %w", context.Cause(ctx))
	}
}

// sessionTurn is one stream of a session, from its Hello to its end, and the calls made during it.
type sessionTurn struct {
	id     uint64
	s      *nodeSession
	ctx    context.Context // ends with the stream
	abort  context.CancelCauseFunc
	wakeup chan struct{} // wakes the sender; capacity 1
	link   *serverLink   // its end also ends the turn
	unlink func() bool

	mu       sync.Mutex // guards what follows
	welcomed bool
	calls    int
	ended    bool
	idle     chan struct{} // closed when ended and no call runs
}

func (t *sessionTurn) wake() { signal(t.wakeup) }

func (t *sessionTurn) welcome() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.welcomed = true
	t.wake()
}

// beginCall takes one of slots for a call and returns a context that ends with the turn. The caller
// must call done.
func (t *sessionTurn) beginCall(ctx context.Context, slots chan struct{}) (in context.Context, done func(), err error) {
	if err := acquire(ctx, slots); err != nil {
		return nil, nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || !t.welcomed {
		<-slots
		return nil, nil, errNoTurn
	}
	t.calls++
	in, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.ctx, func() { cancel(context.Cause(t.ctx)) })
	end := sync.OnceFunc(t.endCall) // the next turn, and with it every recall, must not wait for long work
	return protocol.OnLongWork(in, end), func() {
		stop()
		cancel(nil)
		<-slots
		end()
	}, nil
}

func (t *sessionTurn) endCall() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.calls--
	t.notifyIfDrained()
}

// end cancels the turn's calls and refuses new ones.
func (t *sessionTurn) end(reason error) {
	t.abort(reason)
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.ended {
		t.ended = true
		t.notifyIfDrained()
	}
}

func (t *sessionTurn) notifyIfDrained() {
	if t.ended && t.calls == 0 {
		close(t.idle)
	}
}

// drained returns a channel that is closed when the turn has ended and none of its calls runs.
func (t *sessionTurn) drained() <-chan struct{} { return t.idle }
