package term

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"lunar/datapath/protocol"
)

// oldDelegations tracks the nodes that may still cache blocks under the read delegations of an earlier term. Those
// cannot be recalled, and nobody knows their ranges. A node drops them before its first call in this term.
type oldDelegations struct {
	remain  atomic.Bool
	ended   chan struct{}            // closed when remain has become false
	holders map[protocol.NodeID]bool // guarded by Term.mu
}

// dropped records that a node has none. The caller holds Term.mu.
func (d *oldDelegations) dropped(node protocol.NodeID) {
	delete(d.holders, node)
	if len(d.holders) == 0 && d.remain.Swap(false) {
		close(d.ended)
	}
}

// InheritDelegations records that all members may hold read delegations of an earlier term. It precedes all calls.
func (t *Term) InheritDelegations() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.old.holders = map[protocol.NodeID]bool{}
	for _, node := range t.nodes.Awaited() {
		t.old.holders[node] = true
	}
	t.old.ended = make(chan struct{})
	t.old.remain.Store(len(t.old.holders) > 0)
}

// HasOldDelegations reports whether a node may still hold read delegations of an earlier term. No block may be
// overwritten then. It is false once the barrier has passed, and never becomes true again.
func (t *Term) HasOldDelegations() bool { return t.old.remain.Load() }

// AwaitOldDelegations waits until HasOldDelegations is false.
func (t *Term) AwaitOldDelegations(ctx context.Context) error {
	if !t.HasOldDelegations() {
		return nil
	}
	select {
	case <-t.old.ended:
		return nil
	case <-t.Ctx.Done():
		return ErrEnded
	case <-ctx.Done():
		t.mu.Lock()
		defer t.mu.Unlock()
		return fmt.Errorf("%w: nodes %v may hold read delegations from before epoch %d: %w",
			ErrRecall, slices.Sorted(maps.Keys(t.old.holders)), t.opts.Epoch, ctx.Err())
	}
}
