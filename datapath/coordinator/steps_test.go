package coordinator_test

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// handOverOnce returns a function that ends the term from within a call, and one that waits for the unmount.
func (v *volume) handOverOnce(t *testing.T) (begin, wait func()) {
	var ending sync.WaitGroup
	begin = sync.OnceFunc(func() {
		ending.Go(func() {
			if err := v.Handover(ctx); err != nil {
				t.Error(err)
			}
		})
		awaitClosed(t, "the end of the term", v.TermEnded())
	})
	return begin, ending.Wait
}

// at calls fn at each step of that name.
func (v *volume) at(name string, fn func()) {
	v.OnStep(func(step string) {
		if step == name {
			fn()
		}
	})
}

// checkAgedFront fails unless the image is the start of the aged file, and returns its size.
func (v *volume) checkAgedFront(t *testing.T, path string) int64 {
	t.Helper()
	st, err := v.Stat(ctx, path)
	if err != nil || st.Size > agedEnd {
		t.Fatalf("%s has %d bytes: %v", path, st.Size, err)
	}
	stride := append(pattern(4096, 1), make([]byte, agedStride-4096)...)
	if !bytes.Equal(v.readWhole(t, path), bytes.Repeat(stride, agedExtents)[:st.Size]) {
		t.Errorf("the %d bytes of %s are not what they were", st.Size, path)
	}
	return st.Size
}

// A handover and a power cut each interrupt a shrink. Its retry goes on, and a snapshot keeps all.
func TestShrinkRunsInSteps(t *testing.T) { eachSnapshotFormat(t, testShrinkRunsInSteps) }

func testShrinkRunsInSteps(t *testing.T, copyBeforeWrite bool) {
	const size = mib + 512
	v := agedVolume(t, filesystem.XFS, plainFile)
	must(t, v.Resize(ctx, v.meta(), "aged", agedEnd, false))
	o := coordinator.Options{}.FinishingOnDemand() // so that it is cut in steps with few extents too
	v = v.cutPower(t, o)
	v.withFormat(copyBeforeWrite).takeSnapshot(t, "s", "aged")
	m := v.meta()
	shrink := func() error {
		defer func() { m.Epoch, m.Retry = m.Epoch+1, true }()
		return v.Resize(ctx, m, "aged", size, true)
	}

	handOver, unmounted := v.handOverOnce(t)
	v.at("resized", handOver)
	if err := shrink(); !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Errorf("the handover has waited for the shrink: %v", err)
	}
	unmounted()
	o.Epoch = m.Epoch
	v = mountWith(t, v.dev, o)
	first, steps := v.checkAgedFront(t, "aged"), 0

	v.at("resized", func() {
		if steps++; steps == 2 {
			_ = v.Shutdown()
		}
	})
	if shrink() == nil {
		t.Error("the shrink has succeeded without power")
	}
	v = v.cutPower(t, o)
	if second := v.checkAgedFront(t, "aged"); first >= agedEnd || second >= first || second <= size {
		t.Errorf("it was left with %d bytes, and then with %d", first, second)
	}

	if must(t, shrink()); v.checkAgedFront(t, "aged") != size {
		t.Error("the retry has not completed it")
	}
	if must(t, v.CloneSnapshot(ctx, v.meta(), "s", "aged", "kept")); v.checkAgedFront(t, "kept") != agedEnd {
		t.Error("SnapshotFixed: the snapshot has shrunk")
	}
}

func TestHandoverInterruptsAnUnmap(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	o := v.attach(t, "aged")
	handOver, unmounted := v.handOverOnce(t)
	v.at("part given up", handOver)
	if err := v.Unmap(ctx, o.call, ranges(0, agedEnd)); !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Errorf("the handover has waited for the unmap: %v", err)
	}
	unmounted()
}

// An unmap of shared blocks commits as it goes, and when its term ends. What it has left is then granted
// to nobody, and a successor finds it as it was.
func TestInterruptedUnmapIsCommittedAndWithheld(t *testing.T) {
	const (
		lastStep = coordinator.StepsPerCommit + 1
		freed    = lastStep * coordinator.GiveUpStep * agedStride
		end      = freed + mib
	)
	v := agedVolumeUpTo(t, filesystem.XFS, end, plainFile)
	must(t, v.Clone(ctx, v.meta(), "aged", "twin"))
	local := &localNode{}
	local.attach(t, v, "aged", local)
	eventually.True(t, "a loaded image", func() bool { return local.layout().Bytes(layout.Withheld) == 0 })

	handOver, unmounted := v.handOverOnce(t)
	steps, most := 0, 0
	v.at("part given up", func() {
		most = max(most, v.UncommittedClaims())
		if steps++; steps == lastStep {
			handOver()
		}
	})
	if err := v.Unmap(ctx, local.call, ranges(0, end)); !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Fatalf("after %d steps: %v", steps, err)
	}
	if left := v.UncommittedClaims(); most == 0 || most > coordinator.StepsPerCommit || left > 0 {
		t.Errorf("up to %d claims were not committed, and %d are left", most, left)
	}
	if n := local.layout().Bytes(layout.Withheld); n != end {
		t.Errorf("%d of %d bytes are withheld", n, end)
	}
	unmounted()

	v = mountAt(t, v.dev, 2)
	o, zeroes := v.attach(t, "aged"), make([]byte, mib)
	data := bytes.Repeat(append(pattern(4096, 1), zeroes[:agedStride-4096]...), mib/agedStride)
	if !bytes.Equal(o.read(t, freed-mib, mib), zeroes) || !bytes.Equal(o.read(t, freed, mib), data) {
		t.Error("the successor does not find zeroes up to the last step, and data behind it")
	}
	if must(t, v.Unmap(ctx, o.call, ranges(0, end))); !bytes.Equal(o.read(t, freed, mib), zeroes) {
		t.Error("the retry has not completed it")
	}
	if twin := v.attach(t, "twin"); !bytes.Equal(twin.read(t, freed-mib/2, mib), data) {
		t.Error("the other owner has lost data")
	}
}

func TestHandoverInterruptsAThickCreation(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	handOver, unmounted := v.handOverOnce(t)
	o := protocol.CreateOptions{Size: 65 * mib, Eager: true, Progress: func(int64) { handOver() }}
	if err := v.Create(ctx, v.meta(), "thick", o); !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Errorf("the handover has waited for the zeroes: %v", err)
	}
	unmounted()
}

// XFS locks the whole file while it counts or replaces extents.
func TestHealingLocksTheFileInSteps(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	must(t, v.Resize(ctx, v.meta(), "aged", agedEnd, false))
	var visits, parts atomic.Int32
	v.OnStep(func(step string) {
		switch step {
		case "extents visited":
			visits.Add(1)
		case "part given up":
			parts.Add(1)
		}
	})
	m, err := v.Parts().Defragmenter.DefragmentShared(ctx, "n1", "aged", noProgress)
	if err != nil || m.Before != agedExtents || m.Now > 100 {
		t.Errorf("%+v, %v", m, err)
	}
	if visits.Load() != 3 || parts.Load() < agedExtents/512 {
		t.Errorf("extents were counted in %d steps, and replaced in %d", visits.Load(), parts.Load())
	}
	v.checkAgedFront(t, "aged")
}

// Neither a long change that a snapshot waits for, nor the layout of its image, holds up the namespace.
func TestSnapshotOfABusyImageHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	o, _ := v.halfWritten(t, "a")
	waiters, taken := v.RangeWaiters(o.call), make(chan struct{})
	create := func(path string) {
		created := make(chan struct{})
		go func() {
			defer close(created)
			if err := v.Create(ctx, v.meta(), path, protocol.CreateOptions{}); err != nil {
				t.Error(err)
			}
		}()
		awaitClosed(t, "the creation of "+path, created)
	}
	var unmapped atomic.Bool
	v.OnStep(func(step string) {
		switch {
		case step == "sharing layout":
			create("beside-layout")
		case step == "change done" && !unmapped.Swap(true):
			go func() {
				defer close(taken)
				hold, err := v.Snapshot(ctx, v.meta(), "s", []string{"a"})
				if all, _ := v.Snapshots(ctx); err != nil || len(all) != 1 || all[0].Hold != int64(hold) {
					t.Errorf("held for %v: %+v, %v", hold, all, err)
				}
			}()
			eventually.True(t, "a waiting snapshot", func() bool { return waiters() == 1 })
			create("beside-unmap")
		}
	})
	must(t, v.Unmap(ctx, o.call, ranges(0, mib/2)))
	<-taken
}

// largestGrant is a local holder that records the most extents of one grant.
type largestGrant struct {
	localNode
	most atomic.Int64
}

func (h *largestGrant) Publish(g protocol.Grant) {
	h.most.Store(max(h.most.Load(), int64(len(g.Extents))))
	h.localNode.Publish(g)
}

// A grant is made under a lock that the lanes need for all images.
func TestLargeLayoutIsGrantedInSteps(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	finish, h := v.holdLoading(t, func(string) {}), &largestGrant{}
	h.attach(t, v, "aged", h)
	finish()
	h.most.Store(0)
	must(t, v.Withhold(ctx), v.Grant(ctx))
	if n := h.layout().Bytes(layout.Written); n != agedEnd/2 {
		t.Errorf("%d bytes are writable again", n)
	}
	v.takeSnapshot(t, "s", "aged")
	if n := h.layout().Bytes(layout.Shared); n != agedEnd/2 || h.waits() > 0 {
		t.Errorf("%d bytes are shared, and %d recalls have not ended", n, h.waits())
	}
	if n := h.most.Load(); n > filesystem.FewExtents {
		t.Errorf("a grant had %d extents", n)
	}
}
