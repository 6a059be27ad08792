package coordinator_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// flushes returns the number of cache flushes that the kernel has sent to the volume's disk.
func (v *volume) flushes(t *testing.T) int {
	t.Helper()
	const field = 15
	stat, err := os.ReadFile("/sys/block/" + filepath.Base(v.path) + "/stat")
	must(t, err)
	n, err := strconv.Atoi(strings.Fields(string(stat))[field])
	must(t, err)
	return n
}

// unmapTogether unmaps the ranges concurrently, as a node does, and returns their results. None is committed before
// all are punched, unless background work waits for a range. They then ask for their commits one after the other.
// flushes counts from the end of the last punch, so it leaves out the commits of a snapshot's layer.
func (v *volume) unmapTogether(t *testing.T, call protocol.Call, all []layout.Range) (results []error, flushes int) {
	t.Helper()
	var punched atomic.Int64
	waiters, results := v.RangeWaiters(call), make([]error, len(all))
	before := sync.OnceValue(func() int { return v.flushes(t) })
	v.OnStep(func(step string) {
		if step != "change done" {
			return
		}
		turn := punched.Add(1)
		for punched.Load() < int64(len(all)) && waiters() == 0 && !t.Failed() {
			time.Sleep(time.Millisecond)
		}
		before()
		time.Sleep(time.Duration(turn) * time.Millisecond)
	})
	defer v.OnStep(func(string) {})
	var node sync.WaitGroup
	for i, r := range all {
		node.Go(func() {
			for again := true; again; again = errors.Is(results[i], protocol.ErrUnsent) {
				results[i] = v.Unmap(ctx, call, []layout.Range{r})
			}
			if results[i] != nil {
				punched.Add(1) // it may have failed earlier
			}
		})
	}
	node.Wait()
	return results, v.flushes(t) - before()
}

func TestConcurrentUnmapsShareTheirCommit(t *testing.T) {
	const depth, rounds, length, size = 16, 8, 64 << 10, 16 * mib
	for name, c := range map[string]struct {
		node                  protocol.NodeID
		snapshot, chain, full bool
	}{
		"local":             {},
		"redirected":        {node: "n1"},
		"copy-before-write": {snapshot: true, chain: true},
		"full":              {snapshot: true, full: true},
	} {
		t.Run(name, func(t *testing.T) {
			v := scratch(t, filesystem.XFS).withFormat(c.chain)
			o, old := v.image(t, "a", size), pattern(size, 1)
			o.write(t, old, 0)
			if c.snapshot {
				v.takeSnapshot(t, "s", "a")
			}
			var filler *os.File
			if c.full {
				filler = v.exhaust(t)
			}
			local, call := v.attachLocal(t, "a"), o.call
			if call.Once.Node = c.node; c.node != "" {
				o.grantedAll(t)
			}
			v.GatherWithoutLimit(call)
			want, flushes, atStart := bytes.Clone(old), 0, v.flushes(t)
			for round := range int64(rounds) {
				var all []layout.Range
				for i := range int64(depth) {
					all = append(all, layout.Range{Off: (round*depth + i) * 2 * length, Len: length})
					clear(want[all[i].Off:][:length])
				}
				results, n := v.unmapTogether(t, call, append(all, layout.Range{Off: size, Len: length}))
				flushes += n
				must(t, results[:depth]...)
				if !errors.Is(results[depth], coordinator.ErrSize) {
					t.Errorf("the range beyond the image: %v", results[depth])
				}
			}
			if !c.snapshot {
				flushes = v.flushes(t) - atStart
			}
			if flushes == 0 || flushes > depth*rounds/5 {
				t.Errorf("%d flushes for %d unmaps", flushes, depth*rounds)
			}
			for off := int64(0); off < size; off += 2 * length {
				if e, _ := o.layout().At(off); e.State.Readable() {
					t.Fatalf("another node keeps freed blocks: %v", e)
				}
				if e, _ := local.layout().At(off); e.State.Readable() {
					t.Fatalf("the coordinator's node keeps freed blocks: %v", e)
				}
			}
			if n := o.waits() + local.waits(); n != 0 {
				t.Errorf("%d recalls have not ended", n)
			}
			must(t, v.Shutdown())
			if c.full {
				filler.Close()
			}
			must(t, v.Handover(ctx))
			v = mountAt(t, v.dev, 2)
			wantBytes(t, "the image after a crash", v.attach(t, "a").read(t, 0, size), want)
			if c.snapshot {
				wantBytes(t, "the snapshot", v.attach(t, protocol.SnapshotPath("s", "a")).read(t, 0, size), old)
			}
		})
	}
}

// The volume fills after the first unmap has chosen to copy its data, so it fails when it is announced already.
func TestFailedUnmapHoldsUpNoCommit(t *testing.T) {
	v := scratch(t, filesystem.XFS).withFormat(true)
	o, old := v.image(t, "a", 4*mib), pattern(4*mib, 1)
	o.write(t, old, 0)
	v.takeSnapshot(t, "s", "a")
	o.write(t, old[:mib], 0) // saves it
	v.GatherWithoutLimit(o.call)
	release, err := v.HoldRange(o.call, layout.Range{Off: 2 * mib, Len: mib})
	must(t, err)
	defer release()
	result, waiters := make(chan error, 1), v.RangeWaiters(o.call)
	go func() { result <- v.Unmap(ctx, o.call, ranges(2*mib, mib)) }()
	eventually.True(t, "the unmap waits for its range", func() bool { return waiters() > 0 })
	v.exhaust(t)
	release()
	if err := <-result; !errors.Is(err, coordinator.ErrNoSpace) {
		t.Fatal("a range that has to be saved:", err)
	}
	go func() { result <- v.Unmap(ctx, o.call, ranges(0, mib)) }()
	eventually.True(t, "the next unmap is answered", func() bool { return len(result) > 0 })
	must(t, <-result)
	wantBytes(t, "the snapshot", v.attach(t, protocol.SnapshotPath("s", "a")).read(t, 0, 4*mib), old)
	clear(old[:mib])
	wantBytes(t, "the image", o.read(t, 0, 4*mib), old)
}
