package coordinator_test

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

func (v *chainVolume) awaitIdleCleaner(t *testing.T) {
	t.Helper()
	eventually.True(t, "the end of the cleanup", func() bool { return !v.IsCleaningChains() })
}

// A cleanup opens every point. It would also remove the stray layer.
func TestChainIsNotCleanedAfterAListOrARead(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	v.detach(t, a)
	v.nextTerm(t)
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	stray := path.Dir(v.chainFiles(t, "base")[0]) + "/layer-9-9-0"
	v.inRoot(t, func(root string) error { return os.WriteFile(root+stray, nil, 0o600) })
	v.wantSnapshot(t, "s", pattern(mib, 1))
	if v.awaitIdleCleaner(t); len(v.chainFiles(t, "layer-*")) != 1 {
		t.Error("the chain has been cleaned")
	}
}

func TestChainIsCleanedAfterTheLastReaderOfADeletedSnapshot(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	view, err := v.OpenView(protocol.SnapshotPath("s", "a"))
	mustSucceed(t, err)
	defer view.Close()
	if v.dropSnapshot(t, "s"); len(v.chainFiles(t, "point-*")) != 1 {
		t.Fatal("the point has ended beneath its reader")
	}
	view.Close()
	if v.awaitIdleCleaner(t); len(v.chainFiles(t, "*")) > 0 {
		t.Error("the chain is left")
	}
}

// deepChain gives an image of 1 MiB the snapshots s0, s1 and so on, each followed by a layer with one unit.
func (v *chainVolume) deepChain(t *testing.T, depth int) *attachedImage {
	a := v.filledImage(t, pattern(mib, 1))
	for i := range depth {
		v.takeSnapshot(t, fmt.Sprint("s", i), "a")
		a.write(t, pattern(4096, 2), int64(i)*savedUnit)
	}
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	return a
}

func openLayerFiles(t *testing.T) (n int) {
	descriptors, err := filepath.Glob("/proc/self/fd/*")
	mustSucceed(t, err)
	for _, fd := range descriptors {
		if name, _ := os.Readlink(fd); strings.HasPrefix(path.Base(name), "layer-") {
			n++
		}
	}
	return n
}

func TestChainOpensEachLayerOnce(t *testing.T) { // not parallel: it counts the descriptors of the process
	const depth = 8
	before := openLayerFiles(t)
	v := newChainVolume(t)
	v.detach(t, v.deepChain(t, depth))
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	var open []*attachedImage
	for i := range depth {
		s := v.attach(t, protocol.SnapshotPath(fmt.Sprint("s", i), "a"))
		wantBytes(t, "the last unit", s.read(t, mib-savedUnit, savedUnit), pattern(savedUnit, 1))
		open = append(open, s)
	}
	for i, s := range open {
		if n := openLayerFiles(t) - before; n != depth-i {
			t.Errorf("%d layers have %d descriptors", depth-i, n)
		}
		v.detach(t, s)
	}
}

func TestChainCommitsTheSavesOfUnmapsTogether(t *testing.T) {
	t.Parallel()
	const unmaps = 8
	v := newChainVolume(t)
	old := pattern(mib, 1)
	a := v.filledImage(t, old)
	v.takeSnapshot(t, "s", "a")
	var commits, written atomic.Int64
	v.CountLayerCommits(a.call, &commits)
	allWritten := make(chan struct{})
	v.OnStep(func(step string) {
		if step != "old data written" {
			return
		}
		if written.Add(1) == unmaps {
			close(allWritten)
		}
		<-allWritten
	})
	var hosts sync.WaitGroup
	for i := range int64(unmaps) {
		hosts.Go(func() {
			if err := v.Unmap(ctx, a.call, ranges(i*savedUnit, savedUnit)); err != nil {
				t.Error(err)
			}
		})
	}
	hosts.Wait()
	if n := commits.Load(); n != 1 {
		t.Errorf("the layer had %d shared commits", n)
	}
	v.wantSnapshot(t, "s", old)
}
