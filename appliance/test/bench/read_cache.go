package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// This file has the methods of the rows in which lunard has its read cache.

const (
	// hotSize fits into the default cache of a machine with 8 GiB of memory.
	hotSize = 128 * mebibyte
	// coldSize is so much larger than the largest default cache that it is forgotten before it is read again.
	coldSize = 2048 * mebibyte
	// strayShare is the share of a run's commands that may miss in a row of hits, or hit in a row of misses.
	strayShare = 0.001
	// warmingTries allows for a block being cached at its second miss, and for the growth of the cache.
	warmingTries = 20
)

// warmCache brings the last hotSize bytes of the LUN into the cache, if the target has one. The rows check the result.
func (r rowRun) warmCache(ctx context.Context) error {
	if r.target.Name == noCache {
		return nil
	}
	r.load = random(mebibyte, 4)
	r.load.Offset, r.load.Size = r.size-hotSize, hotSize
	everyBlock := r.load
	everyBlock.Random = false
	for range warmingTries {
		if _, err := r.plain(ctx); err != nil {
			return err
		}
		if _, share, err := r.with(everyBlock).withHitShare(ctx); err != nil || share == 1 {
			return err
		}
	}
	return nil
}

// cachedReads returns the number of reads that a single node has served from its cache.
func (t *Target) cachedReads(ctx context.Context) (uint64, error) {
	client := api.NewClient(t.node.Socket)
	defer client.Close()
	v, err := client.Volume(ctx, lab.ClusterVolume)
	if err != nil {
		return 0, err
	}
	return v.Nodes[0].CachedRead.IOs, nil
}

// withHitShare runs the load, and returns the share of its commands that lunard has served from its cache.
func (r rowRun) withHitShare(ctx context.Context) (s Sample, share float64, err error) {
	before, err := r.target.cachedReads(ctx)
	if err != nil {
		return s, 0, err
	}
	if s, err = r.plain(ctx); err != nil {
		return s, 0, err
	}
	after, err := r.target.cachedReads(ctx)
	return s, float64(after-before) / s.Completed, err
}

// fromCache fails unless practically all of lunard's commands are hits.
func (r rowRun) fromCache(ctx context.Context) (Sample, error) {
	if r.target.Name != lunardName {
		return r.plain(ctx)
	}
	s, share, err := r.withHitShare(ctx)
	if err == nil && share < 1-strayShare {
		err = fmt.Errorf("only %.2f %% of the commands were hits", 100*share)
	}
	return s, err
}

// pastCache runs the load once over the next load.Size bytes of the first coldSize bytes of the LUN. It fails unless
// practically no command is a hit.
func (r rowRun) pastCache(ctx context.Context) (Sample, error) {
	t := r.target
	if t.nextCold+r.load.Size > coldSize {
		t.nextCold = 0
	}
	r.load.Offset = t.nextCold
	t.nextCold += r.load.Size
	s, share, err := r.with(r.load).withHitShare(ctx)
	if err == nil && share > strayShare {
		err = fmt.Errorf("%.2f %% of the commands were hits", 100*share)
	}
	return s, err
}

// bootClones starts a cluster for each run, so that its caches are empty.
func (r rowRun) bootClones(ctx context.Context) (s Sample, err error) {
	l, err := r.openLunardLab(r.target.Name)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, l.Close(), os.RemoveAll(l.Dir)) }()
	c, err := l.Cluster(ctx, lab.ClusterConfig{OwnKernels: true, Lease: "60s"})
	if err != nil {
		return s, err
	}
	defer c.Blackout() // an orderly stop takes longer
	boot, err := load.BootClones(ctx, c)
	if err != nil {
		return s, err
	}
	commands := float64(boot.Commands)
	return Sample{IOPS: commands / boot.Took.Seconds(), BytesRead: float64(boot.DiskBytesRead)}, nil
}
