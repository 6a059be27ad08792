package guard

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// wakeEvent lets the goroutines that serve peers wake the guard's main thread.
type wakeEvent struct {
	event int // eventfd
}

func newWakeEvent() (wakeEvent, error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return wakeEvent{}, fmt.Errorf("eventfd: %w", err)
	}
	return wakeEvent{fd}, nil
}

func (d wakeEvent) raise() error {
	_, err := unix.Write(d.event, []byte{1, 0, 0, 0, 0, 0, 0, 0})
	if errors.Is(err, unix.EAGAIN) { // already raised
		return nil
	}
	return err
}

// exitProof tracks the proof, for other nodes, that the daemon and its writes have ended.
type exitProof struct {
	terminated chan struct{} // closed when the daemon is dead and all shutdowns have returned
	failed     error         // error of the shutdowns; valid once terminated is closed
	took       time.Duration // duration of the termination; likewise
	yielded    chan struct{} // closed when a later guard of this node takes the port over
	yield      *sync.Once

	checkToken chan struct{} // one token; guards the device checks and what follows
	proven     bool          // all devices were found idle
	pending    int           // requests in flight at the first check
}

func newExitProof() exitProof {
	v := exitProof{terminated: make(chan struct{}), yielded: make(chan struct{}), yield: new(sync.Once), checkToken: make(chan struct{}, 1)}
	v.checkToken <- struct{}{}
	return v
}

func (v *exitProof) markTerminated(err error) {
	v.failed = err
	close(v.terminated)
}

func (v *exitProof) isTerminated() bool {
	select {
	case <-v.terminated:
		return true
	default:
		return false
	}
}

// prove waits until the daemon is dead, its volumes are shut down, and its devices are idle.
func (s *server) prove(ctx context.Context) error {
	select {
	case <-s.terminated:
	case <-ctx.Done():
		return fmt.Errorf("the daemon has not ended yet: %w", ctx.Err())
	}
	if s.failed != nil {
		return s.failed
	}
	select {
	case <-s.checkToken:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { s.checkToken <- struct{}{} }()
	if s.proven {
		return nil
	}
	s.pending = s.inFlight()
	for volume, w := range s.devices { // constant after the daemon's end
		if err := w.waitIdle(ctx); err != nil {
			return fmt.Errorf("volume %s: %w", volume, err)
		}
	}
	s.proven = true
	return nil
}

func (s *server) inFlight() (sum int) {
	for _, w := range s.devices {
		n, _ := w.inFlight() // only for the reply's text
		sum += n
	}
	return sum
}

// handlePeer answers a peer's request. It kills the daemon only if the request names its latest
// incarnation.
func (s *server) handlePeer(ctx context.Context, o peerRequest, peer string) peerReply {
	if o.verb == verbYield {
		return s.yieldPort(ctx, peer)
	}
	// The daemon sets its next incarnation and then that incarnation's deadline. Reading in the opposite order keeps an
	// order against the old incarnation from meeting the new deadline.
	disarmed := s.shared.deadline() == 0
	first, latest := s.shared.incarnations()
	if a, ok := s.peers.inherited(o.incarnation, first); ok {
		return a
	}
	switch {
	case s.isTerminated() && first <= o.incarnation && o.incarnation <= latest:
	case o.incarnation == latest && !s.isTerminated() && disarmed:
		return peerReply{detail: fmt.Sprintf(
			"incarnation %d has stopped all its I/O and is still running: wait for its deadline", latest)}
	case o.incarnation == latest:
		s.log.Error("killing the daemon at another node's request",
			"node", peer, "incarnation", o.incarnation, "reason", o.reason)
		if err := s.killRequest.raise(); err != nil {
			return peerReply{detail: err.Error()}
		}
	default:
		return peerReply{detail: fmt.Sprintf("incarnation %d is not guarded here: this is the guard of %d", o.incarnation, latest)}
	}
	began := Now()
	if err := s.prove(ctx); err != nil {
		return peerReply{detail: err.Error()}
	}
	return peerReply{first, latest, fmt.Sprintf(
		"killed, %d volumes shut down, %d devices idle after %d in-flight requests; %v to stop it, %v in total",
		len(s.mounts), len(s.devices), s.pending, s.took.Round(time.Microsecond), (Now() - began).Round(time.Microsecond))}
}

// yieldPort answers a later guard of this node that asks for the port, with the incarnations that
// have ended.
func (s *server) yieldPort(ctx context.Context, peer string) peerReply {
	first, latest := s.shared.incarnations()
	switch {
	case peer != s.peers.identity.Load().name:
		return peerReply{detail: "only a guard of this node may have the port"}
	case !s.isTerminated():
		return peerReply{detail: "the daemon of this guard is still running"}
	case latest == 0:
		return peerReply{detail: "the daemon of this guard had no incarnation; the port is free at once"}
	}
	if err := s.prove(ctx); err != nil {
		return peerReply{detail: err.Error()}
	}
	return peerReply{first, latest, "confirmed by an earlier guard of this node"}
}
