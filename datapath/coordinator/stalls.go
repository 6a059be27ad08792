package coordinator

import (
	"context"
	"fmt"
	"slices"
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
func (x *stallExchange) recordSilence(node protocol.NodeID, number uint64, h heldImages) (silent bool) {
	x.update(func() {
		switch {
		case x.latest[node] != number:
		case !h.any && !x.table.Awaits(node):
			x.table.Forget(node)
		default:
			x.table.SetSilent(node, h.writable)
			silent = true
		}
	})
	return silent
}

// ExchangeStalls implements protocol.StallExchanger.
func (c *Coordinator) ExchangeStalls(
	ctx context.Context, node protocol.NodeID, r protocol.StallReport,
) (none protocol.StallNotice, err error) {
	if err := c.term.enterEpoch(r.Epoch); err != nil {
		return none, err
	}
	defer c.term.calls.Done()
	if _, err := c.term.admit(node); err != nil {
		return none, err
	}
	if !c.stalls.report(node, r) {
		return none, fmt.Errorf("report %d of node %s is outdated: %w", r.Number, node, protocol.ErrUnsent)
	}
	defer c.term.background.Go(func() { c.watchSilence(node, r.Number) })
	for {
		notice, wait := c.stalls.notice(node, r.Known)
		if wait == nil {
			return notice, nil
		}
		select {
		case <-wait:
		case <-c.term.ctx.Done():
			return none, errEnded
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}

// ExpectNoStalls records that a node's process reports no stalled writes, so that no write waits for its report.
// Until 0.10: nodes of release 0.8 report none.
func (c *Coordinator) ExpectNoStalls(node protocol.NodeID) { c.stalls.acknowledge(node) }

// watchSilence follows the end of a node's call, until its next call (SilenceIsUnknown). A node whose silence blocks
// the other nodes' writes is fenced like one that answers no recall. Fencing would free no write during a handover, for
// which healthy nodes fall silent, or while the array is down.
func (c *Coordinator) watchSilence(node protocol.NodeID, number uint64) {
	for began := time.Now(); clock.Sleep(c.term.ctx, silenceCheck) == nil && c.stalls.isLatest(node, number); {
		held := c.images.heldBy(node)
		if !c.stalls.recordSilence(node, number, held) {
			return
		}
		if c.term.handingOver.Load() || c.opts.arrayDown() {
			began = time.Now()
		} else if held.granted && c.opts.Fence != nil && time.Since(began) >= c.opts.RecallTimeout {
			c.fencer.fence(node)
		}
	}
}

// heldImages says which images a node has open.
type heldImages struct {
	any      bool
	writable []protocol.ImageID // sorted; the node may write them without a call to the coordinator
	granted  bool               // it may do so as a remote node
}

func (set *imageSet) heldBy(node protocol.NodeID) (held heldImages) {
	for _, im := range set.all() {
		open, writable, remote := im.isHeldBy(node)
		held.any = held.any || open
		if writable {
			held.writable = append(held.writable, im.id)
			held.granted = held.granted || remote
		}
	}
	slices.Sort(held.writable)
	return held
}

// isHeldBy reports whether a node has the image open, whether it may write without a call to the coordinator, and
// whether it is remote. A local holder writes to the file, and only its own node knows of those writes.
func (im *image) isHeldBy(node protocol.NodeID) (open, writable, remote bool) {
	im.mu.Lock()
	defer im.mu.Unlock()
	for _, h := range im.holders {
		if h.node == node {
			remote = h.local == nil
			return true, !im.readOnly && (!remote || im.table.Granted(protocol.Everywhere)), remote
		}
	}
	return false, false, false
}

// sharedWrites tracks an image's writes that only share their range, so that a newer write could overtake them.
type sharedWrites struct {
	pending protocol.PendingSet
	timer   protocol.StallTimer
}

// beginSharedWrite tracks a write until the caller removes it from pending. The write has waited on its node before,
// so it counts as stalled at the end of its limit at the latest. The caller holds mu.
func (im *image) beginSharedWrite(p *protocol.PendingIO, r layout.Range, limit protocol.Limit) {
	stallsAt := time.Now().Add(protocol.StallAge)
	if !limit.Deadline.IsZero() && limit.Deadline.Before(stallsAt) {
		stallsAt = limit.Deadline
	}
	im.writes.pending.BeginWrite(p, r, stallsAt, nil)
	im.writes.timer.Watch(stallsAt)
}

// asSharedWrite tracks write, which writes r under a shared lock.
func (im *image) asSharedWrite(ctx context.Context, r layout.Range, write func() error) error {
	p := &protocol.PendingIO{}
	im.mu.Lock()
	im.beginSharedWrite(p, r, protocol.LimitOf(ctx))
	im.mu.Unlock()
	err := write()
	im.mu.Lock()
	defer im.mu.Unlock()
	im.writes.pending.End(p)
	return err
}

// publishStalls passes the image's stalled writes on to the nodes (StallsAreReported).
func (im *image) publishStalls() {
	im.mu.Lock()
	defer im.mu.Unlock()
	if stalled, changed := im.writes.timer.Scan(&im.writes.pending); changed {
		x := &im.c.stalls
		x.update(func() { x.table.SetOwn(im.id, stalled) })
	}
}

// isSettledHole reports whether r is a hole that no write or change in progress may fill. An unmap that skipped any
// other hole would be undone by an older write.
func (im *image) isSettledHole(r layout.Range) bool {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.layout.Is(r, isHole) && !im.writes.pending.Overlaps(r) && !im.table.Changes(r)
}
