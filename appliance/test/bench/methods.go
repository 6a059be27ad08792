package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"lunar/appliance/test/lab"
)

// This file has the methods of the rows that use iSCSI or fio. Only the load itself is timed, and not its preparation.

// plain runs the load, and counts the requests at the target's disk.
func (r rowRun) plain(ctx context.Context) (Sample, error) {
	if err := checkSupported(r.target.Name, r.load); err != nil {
		return Sample{}, err
	}
	return r.target.countRequests(func() (Sample, error) {
		return r.target.measure(ctx, r.clientFor(r.load), r.load, r.seconds)
	})
}

// with returns the same run with another load, which is to run to its end.
func (r rowRun) with(load Workload) rowRun {
	r.load, r.seconds = load, 0
	return r
}

// checked first lets the target prove, once for each shape of load, that it stores and returns the right data.
func (r rowRun) checked(ctx context.Context) (Sample, error) {
	t, l := r.target, r.load
	shape := Workload{Random: l.Random, Block: l.Block, Depth: l.Depth, Connections: l.Connections, Digests: l.Digests}
	if t.Name != floorPrefix+"null" && !slices.Contains(t.checked, shape) { // that target has no disk
		if err := checkSupported(t.Name, l); err != nil {
			return Sample{}, err
		}
		err := t.awake(func() error { return checkData(ctx, r.batch, t.Export.URLs[0], t.File, shape) })
		if err != nil {
			return Sample{}, fmt.Errorf("data check: %w", err)
		}
		t.checked = append(t.checked, shape)
	}
	return r.plain(ctx)
}

// fioOnFile is the limit for any target: fio on the target's own file, without the network.
func (r rowRun) fioOnFile(ctx context.Context) (Sample, error) {
	return (&fioImage{path: r.target.File, size: r.size}).run(ctx, r.load, r.seconds)
}

// fioAsProgram uses the target's image as a local program would: lunard's through /ClusterStorage.
func (r rowRun) fioAsProgram(ctx context.Context) (Sample, error) {
	path := r.target.File
	if r.target.node != nil {
		path = r.target.sharedFile
	}
	return (&fioImage{path: path, size: r.size, aio: true}).run(ctx, r.load, r.seconds)
}

// discardAll turns the whole image into a hole.
func (r rowRun) discardAll(ctx context.Context) error {
	if r.target.node == nil { // tgtd's aio store skips UNMAP
		if err := os.Truncate(r.target.File, 0); err != nil {
			return err
		}
		return os.Truncate(r.target.File, r.size)
	}
	all := sequential(16*mebibyte, 1)
	all.Command = "unmap"
	_, err := r.with(all).plain(ctx)
	return err
}

// settled runs the load when the file system has written out what the preparation has changed.
func (r rowRun) settled(ctx context.Context) (Sample, error) {
	if _, err := lab.Run(ctx, "sync", "-f", r.target.File); err != nil {
		return Sample{}, err
	}
	return r.plain(ctx)
}

func (r rowRun) intoHoles(ctx context.Context) (Sample, error) {
	if err := r.discardAll(ctx); err != nil {
		return Sample{}, err
	}
	return r.settled(ctx)
}

// writesInstead writes what an offloaded command would have written.
func (r rowRun) writesInstead(ctx context.Context) (Sample, error) {
	r.load.Command, r.load.Write = "", true
	return r.intoHoles(ctx)
}

// afterFill runs the load on an image in which only the load's range has data.
func (r rowRun) afterFill(ctx context.Context) (Sample, error) {
	if err := r.discardAll(ctx); err != nil {
		return Sample{}, err
	}
	part := wholeLUN
	part.Size = r.load.Size
	if _, err := r.with(part).plain(ctx); err != nil {
		return Sample{}, err
	}
	return r.settled(ctx)
}

// takeSnapshot takes lunard's next snapshot, named s1, s2 and so on. A peer's file gets a reflink copy instead.
func (r rowRun) takeSnapshot(ctx context.Context) error {
	t := r.target
	if t.node == nil {
		return (&fioImage{path: t.File}).snapshot(ctx)
	}
	t.snapshots++
	return t.node.Script(ctx, fmt.Sprintf("snapshot create %s --name s%d --wait", lab.ClusterImage, t.snapshots))
}

func (r rowRun) afterSnapshot(ctx context.Context) (Sample, error) {
	if err := r.takeSnapshot(ctx); err != nil {
		return Sample{}, err
	}
	return r.settled(ctx)
}

// chainWrites is the number of random writes that the snapshots of a chain share, however long the chain is.
const chainWrites = 6000

// buildChain returns a preparation that exports a snapshot as LUN 1, behind that many newer snapshots.
func buildChain(newer int) func(rowRun, context.Context) error {
	return func(r rowRun, ctx context.Context) error {
		changes := random(4*kibibyte, 16).writes()
		changes.Count = chainWrites / newer
		if err := r.takeSnapshot(ctx); err != nil {
			return err
		}
		for range newer {
			if _, err := r.with(changes).plain(ctx); err != nil {
				return err
			}
			if err := r.takeSnapshot(ctx); err != nil {
				return err
			}
		}
		return r.target.node.Script(ctx, fmt.Sprintf("target map %s %s@s1 --lun 1", iqn, lab.ClusterImage))
	}
}

func (r rowRun) ofOldSnapshot(ctx context.Context) (Sample, error) {
	r.target = r.target.lun(1)
	return r.plain(ctx)
}

const throttledLUNs = 5

// throttleNeighbors limits all LUNs but the first to 50 IOPS.
func (r rowRun) throttleNeighbors(ctx context.Context) error {
	for i := 1; i <= throttledLUNs; i++ {
		if err := r.target.node.Script(ctx, "image limit "+lunImageName(i)+" --iops 50"); err != nil {
			return err
		}
	}
	return nil
}

func (r rowRun) besideThrottled(ctx context.Context) (Sample, error) {
	r.load.Neighbors = throttledLUNs
	return r.plain(ctx)
}

func (r rowRun) belowLimit(ctx context.Context) (Sample, error) {
	const limit = "image limit " + lab.ClusterImage
	if err := r.target.node.Script(ctx, limit+" --iops 1000000"); err != nil {
		return Sample{}, err
	}
	s, err := r.plain(ctx)
	return s, errors.Join(err, r.target.node.Script(ctx, limit+" --clear"))
}

// redirected fails unless the node has redirected all commands.
func (r rowRun) redirected(ctx context.Context) (Sample, error) {
	s, paths, err := countPaths(ctx, r.target.member, func() (Sample, error) { return r.plain(ctx) })
	if err == nil && (paths.direct > 0 || float64(paths.redirected) < s.Completed) {
		err = fmt.Errorf("not all of %.0f commands were redirected: %+v", s.Completed, paths)
	}
	return s, err
}

func (r rowRun) direct(ctx context.Context) (Sample, error) {
	return untilDirect(ctx, r.target.member, func() (Sample, error) { return r.plain(ctx) })
}

// pathCounts are the numbers of a node's reads and writes, by their path to the disk.
type pathCounts struct{ direct, redirected uint64 }

// countPaths returns what the node's own counters have gained during a run.
func countPaths(ctx context.Context, n *lab.ClusterNode, run func() (Sample, error)) (Sample, pathCounts, error) {
	before, err := n.IOCounters(ctx)
	if err != nil {
		return Sample{}, pathCounts{}, err
	}
	s, err := run()
	if err != nil {
		return Sample{}, pathCounts{}, err
	}
	after, err := n.IOCounters(ctx)
	return s, pathCounts{
		direct:     after.DirectReads + after.DirectWrites - before.DirectReads - before.DirectWrites,
		redirected: after.RedirectedReads + after.RedirectedWrites - before.RedirectedReads - before.RedirectedWrites,
	}, err
}

// directTries bounds the runs in which a node may still be collecting its grants.
const directTries = 20

// untilDirect repeats a run until all of its commands have been direct, and returns that run.
func untilDirect(ctx context.Context, n *lab.ClusterNode, run func() (Sample, error)) (Sample, error) {
	for try := 1; ; try++ {
		s, paths, err := countPaths(ctx, n, run)
		if err != nil || paths.redirected == 0 && float64(paths.direct) >= s.Completed {
			return s, err
		}
		if try == directTries {
			return Sample{}, fmt.Errorf("not all of %.0f commands were direct: %+v", s.Completed, paths)
		}
	}
}
