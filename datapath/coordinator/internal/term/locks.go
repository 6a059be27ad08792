package term

import (
	"context"
	"fmt"
	"time"

	"lunar/datapath/protocol"
)

// lockWaitLimit bounds one AwaitLock. A caller that still waits calls again.
const lockWaitLimit = 20 * time.Second

// Lock sets the locks that an owner on a node holds on a file, or reports the conflict. It does not
// wait.
func (t *Term) Lock(
	_ context.Context, node protocol.NodeID, r protocol.LockRequest,
) (a protocol.LockAnswer, err error) {
	if err := t.EnterEpoch(r.Epoch); err != nil {
		return a, err
	}
	defer t.Exit(&err)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nodes.Admit(node); err != nil {
		return a, wrapStale(err)
	}
	if r.Test {
		return t.locks.Test(node, r, t.nodes.Passed()), nil
	}
	a, free, err := t.locks.Set(node, r, t.nodes.Passed())
	wakeLockWaiters(free)
	return a, wrapStale(err)
}

func wakeLockWaiters(free []*protocol.LockWait) {
	for _, w := range free {
		close(w.Free)
	}
}

// AwaitLock waits until r has no conflict, for lockWaitLimit at most. It changes nothing.
func (t *Term) AwaitLock(ctx context.Context, node protocol.NodeID, r protocol.LockRequest) (err error) {
	if err := t.EnterEpoch(r.Epoch); err != nil {
		return err
	}
	defer t.Exit(&err)
	limit := time.NewTimer(lockWaitLimit)
	defer limit.Stop()
	if err := t.awaitClaims(ctx, limit.C); err != nil {
		return err
	}
	w := &protocol.LockWait{Node: node, Image: r.Image, Want: r.Want, Free: make(chan struct{})}
	waits, err := t.beginLockWait(w)
	if !waits || err != nil {
		return err
	}
	defer t.endLockWait(w)
	select {
	case <-w.Free:
	case <-limit.C:
	case <-t.Ctx.Done():
		return ErrEnded
	case <-ctx.Done():
		return fmt.Errorf("wait for a lock: %w", ctx.Err())
	}
	return nil
}

// awaitClaims waits until every node has claimed its locks or late fires.
func (t *Term) awaitClaims(ctx context.Context, late <-chan time.Time) error {
	select {
	case <-t.barrier:
	case <-late:
	case <-t.Ctx.Done():
		return ErrEnded
	case <-ctx.Done():
		return fmt.Errorf("wait for all nodes to claim their locks: %w", ctx.Err())
	}
	return nil
}

func (t *Term) beginLockWait(w *protocol.LockWait) (waits bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nodes.Admit(w.Node); err != nil {
		return false, wrapStale(err)
	}
	return t.locks.Wait(w)
}

func (t *Term) endLockWait(w *protocol.LockWait) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.locks.Leave(w)
}

// ClaimLocks replaces a node's locks with those that it claims. The answer lists the lost ones,
// which another node may have taken.
func (t *Term) ClaimLocks(
	_ context.Context, node protocol.NodeID, epoch uint64, claim protocol.Claim,
) (a protocol.Claimed, err error) {
	if err := t.EnterEpoch(epoch); err != nil {
		return a, err
	}
	defer t.Exit(&err)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nodes.Admit(node); err != nil {
		return a, wrapStale(err)
	}
	t.fencer.recordClaim(node)
	t.old.dropped(node)
	lost, free, err := t.locks.Claim(node, claim, t.nodes.Claimable(node, claim.Since))
	wakeLockWaiters(free)
	if len(lost) > 0 {
		t.opts.Log.Warn("a node has lost file locks",
			"node", node, "epoch", epoch, "owners", len(lost), "of", len(claim.Held))
	}
	return protocol.Claimed{Since: t.nodes.Incarnation(node), Lost: lost}, wrapStale(err)
}
