package coordinator

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// ErrSuspended means that namespace changes are suspended and the caller's wait has run out.
var ErrSuspended = filesystem.NewSentinel("changes of the volume's images are suspended", unix.EBUSY)

// maxSuspended bounds the changes that wait for the end of a suspension; more fail at once.
const maxSuspended = 256

// Suspension makes namespace changes wait or fail. I/O continues, including allocation.
// A Create that is already filling its file may still finish.
type Suspension struct {
	ID    string
	Why   string        // the reason, for error messages
	Wait  time.Duration // how long a change waits; 0 fails it at once
	Until time.Time     // when the suspension expires

	Snapshot string // the snapshot that may still be taken and deleted
}

// Refuse returns the error for a change whose wait has run out.
func (s *Suspension) Refuse() error {
	if s.Wait == 0 {
		return fmt.Errorf("%w: %s", ErrSuspended, s.Why)
	}
	return fmt.Errorf("%w: %s; timed out after %v", ErrSuspended, s.Why, s.Wait)
}

// changeGate makes changes wait during a Suspension.
type changeGate struct {
	term *termState

	mu      sync.Mutex // guards the fields below
	current *Suspension
	lifted  chan struct{} // closed when current is lifted or replaced
	waiting int
}

// Suspend starts a suspension, replacing any other; nil lifts it. A change that is already running
// may still complete.
func (c *Coordinator) Suspend(s *Suspension) {
	g := &c.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case s != nil && g.current != nil && *s == *g.current:
		return
	case g.current != nil:
		close(g.lifted)
	}
	if g.current, g.lifted = s, nil; s != nil {
		g.lifted = make(chan struct{})
	}
}

// Suspended returns the ID of the current suspension, or "".
func (c *Coordinator) Suspended() string {
	g := &c.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.current == nil || !time.Now().Before(g.current.Until) {
		return ""
	}
	return g.current.ID
}

// wait waits until the namespace, or the named snapshot, may be changed. Callers hold no lock and
// have not entered the term yet, so that it can end while they wait.
func (g *changeGate) wait(ctx context.Context, snapshot string) error {
	began := time.Now()
	for {
		s, lifted, err := g.join(snapshot)
		if s == nil || err != nil {
			return err
		}
		err = g.awaitLifted(ctx, s, lifted, began)
		g.leave()
		if err != nil {
			return err
		}
	}
}

// join registers a waiter. s is nil if there is no need to wait.
func (g *changeGate) join(snapshot string) (s *Suspension, lifted <-chan struct{}, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.current == nil || snapshot != "" && snapshot == g.current.Snapshot || !time.Now().Before(g.current.Until):
		return nil, nil, nil
	case g.waiting >= maxSuspended:
		return nil, nil, fmt.Errorf("%w: %s; %d changes are already queued", ErrSuspended, g.current.Why, g.waiting)
	}
	g.waiting++
	return g.current, g.lifted, nil
}

func (g *changeGate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting--
}

func (g *changeGate) awaitLifted(ctx context.Context, s *Suspension, lifted <-chan struct{}, began time.Time) error {
	left, end := s.Wait-time.Since(began), time.Until(s.Until)
	timer := time.NewTimer(min(left, end))
	defer timer.Stop()
	select {
	case <-lifted:
		return nil
	case <-g.term.ctx.Done():
		return errEnded
	case <-ctx.Done():
		return fmt.Errorf("%w: %s: %w", ErrSuspended, s.Why, ctx.Err())
	case <-timer.C:
	}
	if left >= end {
		return nil // it has expired
	}
	return s.Refuse()
}
