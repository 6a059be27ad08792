package term

import (
	"time"

	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// nodeFencer fences and expels the nodes that do not answer a recall or acknowledge the term.
type nodeFencer struct {
	opts    *Options
	term    *Term
	fencing map[protocol.NodeID]bool        // in progress; guarded by term.mu
	waits   map[protocol.NodeID]barrierWait // guarded by term.mu

	attaching map[protocol.NodeID]runningAttaches // guarded by term.mu
}

// runningAttaches counts a node's calls of Attach that the coordinator has not answered yet.
type runningAttaches struct {
	count int
	since time.Time // since when there has been one
}

// excuse stops the barrier's clock for a node until end is called: the node waits for this coordinator.
func (f *nodeFencer) excuse(node protocol.NodeID) (end func()) {
	f.term.mu.Lock()
	defer f.term.mu.Unlock()
	a := f.attaching[node]
	if a.count == 0 {
		a.since = time.Now()
	}
	a.count++
	f.attaching[node] = a
	return func() { f.endExcuse(node) }
}

func (f *nodeFencer) endExcuse(node protocol.NodeID) {
	f.term.mu.Lock()
	defer f.term.mu.Unlock()
	a := f.attaching[node]
	a.count--
	if a.count > 0 {
		f.attaching[node] = a
		return
	}
	delete(f.attaching, node)
	w, known := f.waits[node]
	if !known {
		return
	}
	now := time.Now()
	postpone := func(t time.Time) time.Time { return now.Add(-max(0, a.since.Sub(t))) }
	f.waits[node] = barrierWait{began: postpone(w.began), heard: postpone(w.heard)}
}

// Bounds of the back-off between tries to fence a node.
const (
	minFenceBackoff = 100 * time.Millisecond
	maxFenceBackoff = 5 * time.Second
)

// barrierWait says how long the barrier has waited for a node's process.
type barrierWait struct {
	began time.Time
	heard time.Time // when it last claimed its locks, which each of its tries to follow begins with
}

// barrierChecks is how often in a RecallTimeout the barrier is checked.
const barrierChecks = 8

// watchBarrier fences nodes that do not acknowledge the term in time. One that keeps trying waits
// for its I/O under an older layout, and has SlowDiskTimeout. The time that its calls of Attach take
// here does not count.
func (f *nodeFencer) watchBarrier() {
	wait := time.NewTicker(max(time.Millisecond, f.opts.RecallTimeout/barrierChecks))
	defer wait.Stop()
	for {
		for _, node := range f.overdue(time.Now()) {
			f.fence(node)
		}
		select {
		case <-f.term.barrier:
			return
		case <-f.term.Ctx.Done():
			return
		case <-wait.C:
		}
	}
}

// overdue returns the nodes for which the barrier has waited too long.
func (f *nodeFencer) overdue(now time.Time) (late []protocol.NodeID) {
	f.term.mu.Lock()
	defer f.term.mu.Unlock()
	for _, node := range f.term.nodes.Awaited() {
		w, known := f.waits[node]
		switch {
		case !known:
			f.waits[node] = barrierWait{began: now, heard: now}
		case f.attaching[node].count > 0:
		case now.Sub(w.heard) >= f.opts.RecallTimeout:
			late = append(late, node)
		case f.term.ArrayDown():
			f.waits[node] = barrierWait{began: now, heard: w.heard}
		case now.Sub(w.began) >= f.opts.SlowDiskTimeout:
			late = append(late, node)
		}
	}
	return late
}

// recordClaim records a sign that a node is trying to follow. The caller holds term.mu.
func (f *nodeFencer) recordClaim(node protocol.NodeID) {
	if w, known := f.waits[node]; known {
		w.heard = time.Now()
		f.waits[node] = w
	}
}

// fence fences and expels a node in the background, unless that is in progress or done.
func (f *nodeFencer) fence(node protocol.NodeID) {
	f.term.mu.Lock()
	defer f.term.mu.Unlock()
	if f.fencing[node] || f.term.nodes.Admit(node) != nil {
		return
	}
	f.fencing[node] = true
	incarnation := f.term.nodes.Incarnation(node) // a new process may start before the proof
	f.term.background.Go(func() {
		f.fenceUntilProven(node, incarnation)
		f.term.mu.Lock()
		defer f.term.mu.Unlock()
		delete(f.fencing, node)
	})
}

// fenceUntilProven retries until the fence is proven, the term ends, or a new process of the node
// has called Hello.
func (f *nodeFencer) fenceUntilProven(node protocol.NodeID, incarnation uint64) {
	backoff := minFenceBackoff
	for f.term.Ctx.Err() == nil && !f.term.superseded(node, incarnation) {
		err := f.opts.Fence(f.term.Ctx, node)
		if err == nil {
			f.opts.Log.Warn("node fenced", "node", node, "incarnation", incarnation, "epoch", f.opts.Epoch)
			f.term.Expel(node, incarnation)
			return
		}
		f.opts.Log.Error("fencing failed; retrying", "node", node, "err", err, "again_in", backoff)
		_ = clock.Sleep(f.term.Ctx, backoff)
		backoff = min(2*backoff, maxFenceBackoff)
	}
}

// Fence fences and expels a node in the background, unless that is in progress or done.
func (t *Term) Fence(node protocol.NodeID) { t.fencer.fence(node) }

// Excuse stops the barrier's clock for a node until end is called.
func (t *Term) Excuse(node protocol.NodeID) (end func()) { return t.fencer.excuse(node) }
