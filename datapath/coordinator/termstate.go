package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"lunar/datapath/protocol"
)

// termState holds what lasts for one term: its nodes and their file locks, the barrier, and the
// calls and goroutines that must end before the unmount.
type termState struct {
	opts       *Options
	ctx        context.Context // ends with the term
	cancel     context.CancelFunc
	barrier    chan struct{}  // closed when changes may run
	background sync.WaitGroup // goroutines that end with ctx

	handingOver atomic.Bool // see AnnounceHandover

	mu     sync.Mutex // guards the fields below
	nodes  *protocol.Term
	locks  *protocol.LockTable
	closed bool
	calls  sync.WaitGroup // begun before closed, or before the term's end
}

// errEnded fails the calls and waits of a term that has ended.
var errEnded = fmt.Errorf("this coordinator's term has ended: %w", ErrStaleEpoch)

// enter registers a call, unless the Coordinator is closed or the term has ended. The caller ends
// it with Coordinator.exit or calls.Done.
func (t *termState) enter() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.nodes.Ended() {
		return errEnded
	}
	if t.closed {
		return ErrClosed
	}
	t.calls.Add(1)
	return nil
}

// enterEpoch is enter for a call that carries an epoch.
func (t *termState) enterEpoch(epoch uint64) error {
	if err := t.checkEpoch(epoch); err != nil {
		return err
	}
	return t.enter()
}

// checkEpoch refuses any epoch but this term's.
func (t *termState) checkEpoch(epoch uint64) error {
	if epoch != t.opts.Epoch {
		return fmt.Errorf("call of epoch %d in %d: %w", epoch, t.opts.Epoch, ErrStaleEpoch)
	}
	return nil
}

// checkActive returns an error if the term or ctx has ended.
func (t *termState) checkActive(ctx context.Context) error {
	if t.ctx.Err() != nil {
		return errEnded
	}
	return ctx.Err()
}

// admit returns a node's incarnation, and an error if it was expelled.
func (t *termState) admit(node protocol.NodeID) (incarnation uint64, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.nodes.Incarnation(node), wrapStale(t.nodes.Admit(node))
}

// superseded reports whether the node has announced a later incarnation.
func (t *termState) superseded(node protocol.NodeID, incarnation uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.nodes.Incarnation(node) > incarnation
}

// passBarrier lets changes run. The caller holds mu.
func (t *termState) passBarrier() {
	close(t.barrier)
	t.opts.Log.Info("barrier passed", "epoch", t.opts.Epoch)
}

// barrierPassed reports whether awaitBarrier would return at once.
func (t *termState) barrierPassed() bool {
	select {
	case <-t.barrier:
		return true
	default:
		return false
	}
}

// awaitBarrier waits until every node has left the older epochs (RecallBeforeChange).
func (t *termState) awaitBarrier(ctx context.Context) error {
	select {
	case <-t.barrier:
		return nil
	default:
	}
	select {
	case <-t.barrier:
		return nil
	case <-t.ctx.Done():
		return errEnded
	case <-ctx.Done():
		t.mu.Lock()
		defer t.mu.Unlock()
		return fmt.Errorf("%w: nodes %v have not acknowledged epoch %d: %w", ErrRecall, t.nodes.Awaited(), t.opts.Epoch, ctx.Err())
	}
}

// end refuses new calls and fails waiting ones. It returns false if the term had already ended.
func (t *termState) end() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.nodes.Ended() {
		return false
	}
	t.nodes.End()
	t.cancel()
	return true
}

// wrapStale wraps protocol.ErrStale in ErrStaleEpoch.
func wrapStale(err error) error {
	if errors.Is(err, protocol.ErrStale) {
		return fmt.Errorf("%w: %w", ErrStaleEpoch, err)
	}
	return err
}
