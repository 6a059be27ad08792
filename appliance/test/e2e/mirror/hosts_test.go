package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// The image has a share for each writer, and then room for the steps' own writes.
const (
	share     = mib
	bulkAt    = 32 * mib
	imageSize = 160 * mib

	pace        = 50 * time.Millisecond // before each command
	outageLimit = 10 * time.Minute      // hosts wait through every outage
)

// hosts are the initiators of a test. They remember what was acknowledged from one start to the next.
type hosts struct {
	paths []load.Path
	// multipath has the commands of hosts with all paths, and single those of the hosts that measure pauses.
	multipath, single *load.LatencyLog

	disks       []*load.Disk
	writers     []*load.BlockWriter
	holeWriters []*load.HoleWriter
	omitHoles   bool // at the next start

	stopping chan struct{} // nil unless they run
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

// newHosts gives each node a host that prefers it, one that writes into holes, and one without other paths.
func newHosts(nodes []*lab.ClusterNode) *hosts {
	h := &hosts{multipath: load.NewLatencyLog(), single: load.NewLatencyLog()}
	for _, n := range nodes {
		h.paths = append(h.paths, load.Path{Name: n.Name, Portal: n.Portal()})
	}
	const blocks = int(share / load.Block)
	for i, path := range h.paths {
		id, base := uint32(3*i+1), int64(3*i)*share
		only := h.disk(h.single, path)
		h.writers = append(h.writers,
			load.NewBlockWriter(h.multipath, id, load.Redirected, h.preferring(i), h.preferring(i+1), base, blocks),
			load.NewBlockWriter(h.single, id+1, load.Redirected, only, only, base+share, blocks))
		h.holeWriters = append(h.holeWriters,
			load.NewHoleWriter(h.multipath, id+2, h.preferring(i), h.preferring(i+1), base+2*share, 16))
	}
	return h
}

const initiator = lab.InitiatorPrefix + "host"

func (h *hosts) disk(log *load.LatencyLog, paths ...load.Path) *load.Disk {
	d := load.NewDisk(log, lab.ClusterTarget, initiator, paths...)
	d.RetryPause = pace
	d.Outlast(outageLimit, pace)
	h.disks = append(h.disks, d)
	return d
}

func (h *hosts) preferring(i int) *load.Disk {
	i %= len(h.paths)
	return h.disk(h.multipath, slices.Concat(h.paths[i:], h.paths[:i])...)
}

func (h *hosts) start(ctx context.Context) {
	if h.stopping != nil {
		return
	}
	ctx, h.cancel = context.WithCancel(ctx)
	stopping := make(chan struct{})
	h.stopping = stopping
	for _, d := range h.disks {
		d.FailBack()
	}
	h.running.Go(func() { h.single.MeasureTimerLag(stopping) })
	for _, w := range h.writers {
		h.running.Go(func() { w.Run(ctx, stopping) })
	}
	for _, w := range h.holeWriters {
		if !h.omitHoles {
			h.running.Go(func() { w.Run(ctx, stopping) })
		}
	}
}

// stop waits for the commands in flight, and logs out.
func (h *hosts) stop() {
	if h.stopping == nil {
		return
	}
	close(h.stopping)
	h.running.Wait()
	h.cancel()
	h.stopping = nil
	for _, d := range h.disks {
		d.Close()
	}
}

// abandon is stop for a test that has failed.
func (h *hosts) abandon() {
	if h.stopping != nil {
		h.cancel()
		h.stop()
	}
}

func (h *hosts) err() error {
	return errors.Join(slices.Concat(h.multipath.Errors(), h.single.Errors())...)
}

// acknowledgedThrough counts the writes of the host whose only path leads to n.
func (h *hosts) acknowledgedThrough(n *lab.ClusterNode) int64 {
	i := slices.IndexFunc(h.paths, func(p load.Path) bool { return p.Name == n.Name })
	return h.writers[2*i+1].Acknowledged.Load()
}

func (h *hosts) acknowledged() (writes int64) {
	for _, w := range h.writers {
		writes += w.Acknowledged.Load()
	}
	return writes
}

func (h *hosts) ledger() load.Ledger { return load.NewLedger(h.writers...) }

// verify reads every acknowledged write through a node. The hosts must be stopped.
func (h *hosts) verify(ctx context.Context, n *lab.ClusterNode) error {
	d := load.NewDisk(h.multipath, lab.ClusterTarget, initiator, load.Path{Name: n.Name, Portal: n.Portal()})
	defer d.Close()
	for _, w := range h.writers {
		if err := w.Verify(ctx, d); err != nil {
			return fmt.Errorf("through %s: %w", n.Name, err)
		}
	}
	return nil
}
