package coordinator_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

func TestOnlyLongWorkCountsAsProgress(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	must(t, v.Resize(ctx, v.meta(), "aged", agedEnd, false))
	var last uint64
	want := func(what string, progress bool) {
		t.Helper()
		steps, err := v.Steps(ctx)
		if err != nil || (steps != last) != progress {
			t.Errorf("%s: %d steps after %d, %v", what, steps, last, err)
		}
		last = steps
	}
	diff := func(path, snapshot string) {
		_, err := v.Diff(ctx, path, snapshot, snapshot)
		must(t, err)
	}
	v.takeSnapshot(t, "large", "aged")
	want("a large snapshot", true)
	diff("aged", "large")
	want("a large comparison", true)
	small := v.image(t, "small", mib)
	small.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "small", "small")
	diff("small", "small")
	want("small work", false)
	ids := []protocol.ImageID{v.idOf(t, "aged"), v.listed(t)["aged@large"].ID, v.idOf(t, "small")}
	stepsOfFiles := func() (all []uint64) {
		for _, id := range ids {
			steps, err := v.Steps(ctx, id)
			must(t, err)
			all = append(all, steps)
		}
		return all
	}
	before := stepsOfFiles()
	diff("aged", "large")
	// The small image is unaffected unless it happens to share the snapshot's counter.
	if now := stepsOfFiles(); before[0] == 0 || now[1] == before[1] || now[2] != before[2] && now[2] != now[1] {
		t.Errorf("steps of the large image, its snapshot and the small image: %d, then %d", before, now)
	}
	if slices.Min(stepsOfFiles()) == slices.Max(stepsOfFiles()) {
		t.Error("all files have one counter")
	}
}

func TestHangingMapReadCountsAsProgressOnlyForAWhile(t *testing.T) {
	d := newColdDisk(t)
	v := d.mountHeld(t, coordinator.Options{})
	check := begin(func() error {
		_, err := v.HasExclusive(ctx, "s", "")
		return err
	})
	d.awaitHeld(t, 1)
	d.completes(t, "the count of steps", func() error {
		began := time.Now()
		first, soon, late := v.StepsAt(began), v.StepsAt(began.Add(time.Second/2)), v.StepsAt(began.Add(time.Minute))
		if first == 0 || soon == first || late != soon {
			t.Errorf("the read of a small map: %d steps, soon %d, and after a minute %d", first, soon, late)
		}
		return nil
	})
	d.Heal(t)
	must(t, d.await(t, "the check", check))
}

func TestStalledComparisonsHoldUpOnlyTheirVolume(t *testing.T) {
	v, other := manyExtentsVolume(t, 13), scratch(t, filesystem.XFS)
	large := coordinator.FileRef{Path: "large", ID: v.idOf(t, "large")}
	v.image(t, "small", mib)
	other.image(t, "a", mib)
	small := coordinator.FileRef{Path: "small", ID: v.idOf(t, "small")}
	var stalled atomic.Int32
	var calls sync.WaitGroup
	resume := make(chan struct{})
	finish := sync.OnceFunc(func() {
		close(resume)
		calls.Wait()
	})
	defer finish() // after a failure, stalled comparisons would block the unmount
	v.at("extents visited", func() {
		stalled.Add(1)
		<-resume
	})
	compare := func(file coordinator.FileRef) {
		if _, err := v.Parts().Comparer.Compare(ctx, file, coordinator.FileRef{}); err != nil {
			t.Error(err)
		}
	}
	for range coordinator.MaxComparisons {
		calls.Go(func() { compare(large) })
	}
	eventually.True(t, "all slots taken", func() bool { return stalled.Load() == coordinator.MaxComparisons })
	calls.Go(func() { compare(small) })
	eventually.True(t, "a waiting comparison", func() bool { return v.QueuedComparisons() == 1 })

	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	elsewhere := coordinator.FileRef{Path: "a", ID: other.idOf(t, "a")}
	if _, err := other.Parts().Comparer.Compare(limited, elsewhere, coordinator.FileRef{}); err != nil {
		t.Errorf("another volume: %v", err)
	}
	before, _ := v.Steps(ctx, small.ID)
	finish()
	if after, err := v.Steps(ctx, small.ID); err != nil || after == before {
		t.Errorf("the wait behind advancing comparisons has counted as no progress: %v", err)
	}
}
