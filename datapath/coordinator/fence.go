package coordinator

import (
	"context"
	"time"

	"lunar/datapath/protocol"
)

// nodeFencer fences and expels the nodes that do not answer a recall or acknowledge the term.
type nodeFencer struct {
	opts    *Options
	term    *termState
	images  *imageSet
	expel   func(node protocol.NodeID, incarnation uint64)
	fencing map[protocol.NodeID]bool // in progress; guarded by term.mu
}

// Bounds of the back-off between tries to fence a node.
const (
	minFenceBackoff = 100 * time.Millisecond
	maxFenceBackoff = 5 * time.Second
)

// watchBarrier fences nodes that do not acknowledge the term in time. It checks again after each
// RecallTimeout, since a new process may follow a fenced one. A node that has attached an image in
// this term lives, and waits for its I/O under the older layout: it has SlowDiskTimeout.
func (f *nodeFencer) watchBarrier() {
	began := time.Now()
	wait := time.NewTicker(f.opts.RecallTimeout)
	defer wait.Stop()
	for {
		select {
		case <-f.term.barrier:
			return
		case <-f.term.ctx.Done():
			return
		case <-wait.C:
		}
		f.term.mu.Lock()
		late := f.term.nodes.Awaited()
		f.term.mu.Unlock()
		for _, node := range late {
			if time.Since(began) >= f.opts.SlowDiskTimeout || !f.images.heldBy(node) {
				f.fence(node)
			}
		}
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
	for f.term.ctx.Err() == nil && !f.term.superseded(node, incarnation) {
		err := f.opts.Fence(f.term.ctx, node)
		if err == nil {
			f.opts.Log.Warn("node fenced", "node", node, "incarnation", incarnation, "epoch", f.opts.Epoch)
			f.expel(node, incarnation)
			return
		}
		f.opts.Log.Error("fence", "node", node, "err", err, "again_in", backoff)
		sleep(f.term.ctx, backoff)
		backoff = min(2*backoff, maxFenceBackoff)
	}
}

func sleep(ctx context.Context, d time.Duration) {
	wait := time.NewTimer(d)
	defer wait.Stop()
	select {
	case <-wait.C:
	case <-ctx.Done():
	}
}
