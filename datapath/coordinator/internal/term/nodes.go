package term

import (
	"context"

	"lunar/datapath/protocol"
)

// Hello announces a node's process, whose incarnation grows with each start. It drops what earlier
// processes of the node held, so the caller first ensures that their I/O has ended on the device.
// It returns ErrStaleEpoch for a process that was expelled or superseded.
func (t *Term) Hello(_ context.Context, node protocol.NodeID, incarnation uint64) (err error) {
	if err := t.Enter(); err != nil {
		return err
	}
	defer t.Exit(&err)
	t.mu.Lock()
	previous := t.nodes.Incarnation(node)
	lost, err := t.nodes.Hello(node, incarnation)
	if err == nil && incarnation > previous {
		delete(t.fencer.waits, node) // a new process has the whole time
	}
	if lost {
		t.locks.Restart(node) // it will claim what its programs still hold
	}
	t.mu.Unlock()
	if lost {
		t.dropHolders(node, incarnation-1)
	}
	return wrapStale(err)
}

// Acknowledge records that a node has attached all its open images under epoch and holds no older
// layout.
func (t *Term) Acknowledge(_ context.Context, node protocol.NodeID, epoch uint64) (err error) {
	if err := t.Enter(); err != nil {
		return err
	}
	defer t.Exit(&err)
	t.mu.Lock()
	defer t.mu.Unlock()
	passed, err := t.nodes.Acknowledge(node, epoch)
	if err == nil {
		t.stalls.acknowledge(node)
		t.old.dropped(node)
	}
	if passed {
		t.passBarrier()
	}
	return wrapStale(err)
}

// Expel records that a node's process is fenced: it holds nothing, and nothing waits for it. The
// node is refused until a new process calls Hello; if one already has, Expel does nothing. It does
// not block.
func (t *Term) Expel(node protocol.NodeID, incarnation uint64) {
	if t.Enter() != nil {
		return
	}
	defer t.calls.Done()
	t.mu.Lock()
	if t.nodes.Incarnation(node) > incarnation {
		t.mu.Unlock()
		return
	}
	t.old.dropped(node)
	if t.nodes.Expel(node) {
		t.passBarrier()
	}
	wakeLockWaiters(t.locks.Forget(node))
	t.mu.Unlock()
	t.dropHolders(node, incarnation)
}

func (t *Term) dropHolders(node protocol.NodeID, incarnation uint64) {
	t.stalls.forget(node)
	t.holders.DropHolders(node, incarnation)
}

// AnnounceHandover stops the fencing of silent nodes. Call it before the nodes learn of a handover, because they then
// stop reporting their stalled writes.
func (t *Term) AnnounceHandover() { t.handingOver.Store(true) }
