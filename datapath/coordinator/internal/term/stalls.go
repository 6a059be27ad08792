package term

import (
	"context"
	"fmt"
	"sync"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// silenceCheck is how long a node may have no call of ExchangeStalls waiting before it counts as silent, and how often
// a silent node is looked at.
const silenceCheck = 250 * time.Millisecond

// stallExchange passes the stalled writes of each node on to the others: see protocol.StallTable.
type stallExchange struct {
	mu      sync.Mutex // guards the fields below; no other lock is taken under it
	table   *protocol.StallTable
	changed chan struct{}              // closed and replaced when the table's version grows
	latest  map[protocol.NodeID]uint64 // the number of each node's latest report
}

func (x *stallExchange) init(members []protocol.NodeID) {
	x.table = protocol.NewStallTable(members)
	x.changed = make(chan struct{})
	x.latest = map[protocol.NodeID]uint64{}
}

// update runs change under the lock, and wakes the waiting calls if it has changed the table.
func (x *stallExchange) update(change func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	before := x.table.Version()
	change()
	if x.table.Version() != before {
		close(x.changed)
		x.changed = make(chan struct{})
	}
}

// report records a report, and returns false if it is outdated.
func (x *stallExchange) report(node protocol.NodeID, r protocol.StallReport) (ok bool) {
	x.update(func() {
		if ok = x.table.Report(node, r); ok {
			x.latest[node] = r.Number
		}
	})
	return ok
}

func (x *stallExchange) acknowledge(node protocol.NodeID) {
	x.update(func() { x.table.Acknowledge(node) })
}

func (x *stallExchange) forget(node protocol.NodeID) {
	x.update(func() {
		x.table.Forget(node)
		delete(x.latest, node)
	})
}

// notice returns a node's notice if its version is not known. Otherwise it returns a channel to wait on.
func (x *stallExchange) notice(node protocol.NodeID, known uint64) (n protocol.StallNotice, wait <-chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.table.Version() == known {
		return n, x.changed
	}
	return x.table.Notice(node), nil
}

func (x *stallExchange) isLatest(node protocol.NodeID, number uint64) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.latest[node] == number
}

// recordSilence records that a node has sent nothing after the report with that number. It returns false if the node
// has reported again, or cannot have a write in flight.
func (x *stallExchange) recordSilence(node protocol.NodeID, number uint64, h HeldImages) (silent bool) {
	x.update(func() {
		switch {
		case x.latest[node] != number:
		case !h.Any && !x.table.Awaits(node):
			x.table.Forget(node)
		default:
			x.table.SetSilent(node, h.Writable)
			silent = true
		}
	})
	return silent
}

// ExchangeStalls implements protocol.StallExchanger.
func (t *Term) ExchangeStalls(
	ctx context.Context, node protocol.NodeID, r protocol.StallReport,
) (none protocol.StallNotice, err error) {
	if err := t.EnterEpoch(r.Epoch); err != nil {
		return none, err
	}
	defer t.calls.Done()
	if _, err := t.Admit(node); err != nil {
		return none, err
	}
	if !t.stalls.report(node, r) {
		return none, fmt.Errorf("report %d of node %s is outdated: %w", r.Number, node, protocol.ErrUnsent)
	}
	defer t.background.Go(func() { t.watchSilence(node, r.Number) })
	for {
		notice, wait := t.stalls.notice(node, r.Known)
		if wait == nil {
			return notice, nil
		}
		select {
		case <-wait:
		case <-t.Ctx.Done():
			return none, ErrEnded
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}

// ExpectNoStalls records that a node's process reports no stalled writes, so that no write waits for its report.
// Until 0.10: nodes of release 0.8 report none.
func (t *Term) ExpectNoStalls(node protocol.NodeID) { t.stalls.acknowledge(node) }

// watchSilence follows the end of a node's call, until its next call (SilenceIsUnknown). A node whose silence blocks
// the other nodes' writes is fenced like one that answers no recall. Fencing would free no write during a handover, for
// which healthy nodes fall silent, or while the array is down.
func (t *Term) watchSilence(node protocol.NodeID, number uint64) {
	for began := time.Now(); clock.Sleep(t.Ctx, silenceCheck) == nil && t.stalls.isLatest(node, number); {
		held := t.holders.HeldBy(node)
		if !t.stalls.recordSilence(node, number, held) {
			return
		}
		if t.handingOver.Load() || t.ArrayDown() {
			began = time.Now()
		} else if held.Granted && t.opts.Fence != nil && time.Since(began) >= t.opts.RecallTimeout {
			t.fencer.fence(node)
		}
	}
}

// HeldImages says which images a node has open.
type HeldImages struct {
	Any      bool
	Writable []protocol.ImageID // sorted; the node may write them without a call to the coordinator
	Granted  bool               // it may do so as a remote node
}

// SetOwnStalls records the writes to an image that have stalled in the coordinator.
func (t *Term) SetOwnStalls(id protocol.ImageID, stalled []layout.Range) {
	t.stalls.update(func() { t.stalls.table.SetOwn(id, stalled) })
}
