package coordinator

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
func (c *Coordinator) Lock(_ context.Context, node protocol.NodeID, r protocol.LockRequest) (a protocol.LockAnswer, err error) {
	if err := c.term.enterEpoch(r.Epoch); err != nil {
		return a, err
	}
	defer c.exit(&err)
	c.term.mu.Lock()
	defer c.term.mu.Unlock()
	if err := c.term.nodes.Admit(node); err != nil {
		return a, wrapStale(err)
	}
	if r.Test {
		return c.term.locks.Test(node, r, c.term.nodes.Passed()), nil
	}
	a, free, err := c.term.locks.Set(node, r, c.term.nodes.Passed())
	wakeLockWaiters(free)
	return a, wrapStale(err)
}

func wakeLockWaiters(free []*protocol.LockWait) {
	for _, w := range free {
		close(w.Free)
	}
}

// AwaitLock waits until r has no conflict, for lockWaitLimit at most. It changes nothing.
func (c *Coordinator) AwaitLock(ctx context.Context, node protocol.NodeID, r protocol.LockRequest) (err error) {
	if err := c.term.enterEpoch(r.Epoch); err != nil {
		return err
	}
	defer c.exit(&err)
	limit := time.NewTimer(lockWaitLimit)
	defer limit.Stop()
	if err := c.term.awaitClaims(ctx, limit.C); err != nil {
		return err
	}
	w := &protocol.LockWait{Node: node, Image: r.Image, Want: r.Want, Free: make(chan struct{})}
	waits, err := c.term.beginLockWait(w)
	if !waits || err != nil {
		return err
	}
	defer c.term.endLockWait(w)
	select {
	case <-w.Free:
	case <-limit.C:
	case <-c.term.ctx.Done():
		return errEnded
	case <-ctx.Done():
		return fmt.Errorf("wait for a lock: %w", ctx.Err())
	}
	return nil
}

// awaitClaims waits until every node has claimed its locks or late fires.
func (t *termState) awaitClaims(ctx context.Context, late <-chan time.Time) error {
	select {
	case <-t.barrier:
	case <-late:
	case <-t.ctx.Done():
		return errEnded
	case <-ctx.Done():
		return fmt.Errorf("wait for all nodes to claim their locks: %w", ctx.Err())
	}
	return nil
}

func (t *termState) beginLockWait(w *protocol.LockWait) (waits bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nodes.Admit(w.Node); err != nil {
		return false, wrapStale(err)
	}
	return t.locks.Wait(w)
}

func (t *termState) endLockWait(w *protocol.LockWait) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.locks.Leave(w)
}

// ClaimLocks replaces a node's locks with those that it claims. The answer lists the lost ones,
// which another node may have taken.
func (c *Coordinator) ClaimLocks(
	_ context.Context, node protocol.NodeID, epoch uint64, claim protocol.Claim,
) (a protocol.Claimed, err error) {
	if err := c.term.enterEpoch(epoch); err != nil {
		return a, err
	}
	defer c.exit(&err)
	c.term.mu.Lock()
	defer c.term.mu.Unlock()
	if err := c.term.nodes.Admit(node); err != nil {
		return a, wrapStale(err)
	}
	c.fencer.recordClaim(node)
	lost, free, err := c.term.locks.Claim(node, claim, c.term.nodes.Claimable(node, claim.Since))
	wakeLockWaiters(free)
	if len(lost) > 0 {
		c.opts.Log.Warn("a node has lost file locks",
			"node", node, "epoch", epoch, "owners", len(lost), "of", len(claim.Held))
	}
	return protocol.Claimed{Since: c.term.nodes.Incarnation(node), Lost: lost}, wrapStale(err)
}
