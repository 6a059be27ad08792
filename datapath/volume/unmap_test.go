package volume

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// start queues the ranges, and returns those of the batches that may start.
func (q *unmapQueue) start(t *testing.T, ranges ...layout.Range) (started []layout.Range) {
	t.Helper()
	for _, r := range ranges {
		if err := q.add(unmapRequest{Range: r, done: func(error) {}}); err != nil {
			t.Fatal(err)
		}
	}
	for b := q.take(len(q.running)); b != nil; b = q.take(len(q.running)) {
		started = append(started, b.Range)
	}
	return started
}

func TestUnmapsThatTouchFormOneBatch(t *testing.T) {
	var q unmapQueue
	apart := layout.Range{Off: 1 << 20, Len: 512}
	got := q.start(t, layout.Range{Off: 4096, Len: 4096}, layout.Range{Len: 4096}, layout.Range{Off: 6000, Len: 1000},
		layout.Range{Off: 8192, Len: 8}, apart)
	if want := []layout.Range{{Len: 8200}, apart}; !slices.Equal(got, want) {
		t.Fatalf("%v, want %v", got, want)
	}
	if got = q.start(t, layout.Range{Off: 8200, Len: 8}, layout.Range{Off: 8208, Len: 8}); got != nil {
		t.Fatalf("%v runs in the page of another batch", got)
	}
	q.endBatch(q.running[0], nil)
	if got = q.start(t); !slices.Equal(got, []layout.Range{{Off: 8200, Len: 16}}) {
		t.Fatal(got)
	}
}

func TestUnmapsAreBounded(t *testing.T) {
	for length, want := range map[int64]int{4096: maxUnmapBatches, maxUnmapBytes / 2: 2, 2 * maxUnmapBytes: 1} {
		var q unmapQueue
		ranges := make([]layout.Range, maxUnmaps)
		for i := range ranges {
			ranges[i] = layout.Range{Off: int64(i) << 30, Len: length}
		}
		if n := len(q.start(t, ranges...)); n != want {
			t.Fatalf("%d batches of %d bytes run, want %d", n, length, want)
		}
		q.endBatch(q.running[0], nil)
		if got := q.start(t); !slices.Equal(got, ranges[want:want+1]) {
			t.Fatalf("after the end of one: %v", got)
		}
		q.start(t, ranges[:want+1]...)
		if err := q.add(unmapRequest{}); !errors.Is(err, ErrBusy) {
			t.Fatal("no bound:", err)
		}
	}
}

func TestSequentialUnmapsJoinBehindTheRunningOne(t *testing.T) {
	var q unmapQueue
	for i := range int64(maxUnmapBatches) {
		q.start(t, layout.Range{Off: i << 20, Len: 1 << 20})
	}
	q.endBatch(q.running[0], nil)
	if got := q.start(t); !slices.Equal(got, []layout.Range{{Off: 1 << 20, Len: (maxUnmapBatches - 1) << 20}}) {
		t.Fatal(got)
	}
}

func TestLanesShareTheBoundOnUnmaps(t *testing.T) {
	var q unmapQueue
	q.waiting = []unmapRequest{{Range: layout.Range{Len: 4096}}, {Range: layout.Range{Off: 1 << 20, Len: 4096}}}
	if q.take(maxUnmapBatches) == nil {
		t.Fatal("the lane runs nothing, and no completion would wake it")
	}
	if q.take(maxUnmapBatches) != nil {
		t.Fatal("a second batch takes one of the remaining workers")
	}
}

// Offsets at which a gatheringCoordinator does not succeed.
const (
	returnedUnmap = 2 << 16 // at the first try
	failingUnmap  = 4 << 16
)

// gatheringCoordinator answers no unmap before release is closed.
type gatheringCoordinator struct {
	*fakeCoordinator
	calls   atomic.Int32
	release chan struct{}
}

const gatheringSize = maxUnmapBatches << 16

func (*gatheringCoordinator) Attach(
	context.Context, protocol.NodeID, string, protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	g := wholeGrant(1)
	g.Size, g.Range.Len = gatheringSize, gatheringSize
	g.Extents = []layout.Extent{{Len: gatheringSize, State: layout.Written}}
	return g, 1, nil
}

func (c *gatheringCoordinator) Unmap(ctx context.Context, call protocol.Call, ranges []layout.Range) error {
	c.calls.Add(1)
	<-c.release
	switch {
	case ranges[0].Off == returnedUnmap && !call.Retry:
		return protocol.ErrUnsent
	case ranges[0].Off == failingUnmap:
		return unix.EIO
	}
	return c.fakeCoordinator.Unmap(ctx, call, ranges)
}

func TestUnmapsRunTogetherAndHaveTheirOwnResults(t *testing.T) {
	im, fake := openGranted(t, plainLane)
	c := &gatheringCoordinator{fakeCoordinator: fake, release: make(chan struct{})}
	if err := im.v.Follow(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the image is attached again", func() bool { return im.Size() == gatheringSize })
	answers := map[int64]<-chan error{}
	for off := int64(0); off < gatheringSize; off += 1 << 16 {
		answers[off] = start(t, im, func(done func(error)) { im.Unmap(0, off, 4096, done) })
	}
	func() {
		defer close(c.release)
		eventually.True(t, "all are at the coordinator", func() bool { return c.calls.Load() == maxUnmapBatches })
	}()
	for off, answer := range answers {
		if err := <-answer; (err != nil) != (off == failingUnmap) || err != nil && !errors.Is(err, unix.EIO) {
			t.Errorf("unmap at %d: %v", off, err)
		}
	}
	if n := im.unmapping.Load(); n != 0 {
		t.Errorf("%d batches still count as running", n)
	}
	if n, calls := fake.unmapped.Load(), c.calls.Load(); n != maxUnmapBatches-1 || calls != maxUnmapBatches+1 {
		t.Errorf("%d ranges were unmapped in %d calls", n, calls)
	}
}

// holdingCoordinator holds each unmap until release is closed, or until its sender gives it up.
type holdingCoordinator struct{ *gatheringCoordinator }

func (c holdingCoordinator) Unmap(ctx context.Context, _ protocol.Call, ranges []layout.Range) error {
	c.calls.Add(1)
	select {
	case <-c.release:
	case <-ctx.Done():
		return protocol.ErrUnsent
	}
	c.unmapped.Add(int32(ranges[0].Len / 4096))
	return nil
}

// The cancelled unmap shares its batch with one of another session, and two other batches run beside it.
func TestCancelAbandonsOnlyItsOwnBatchOfUnmaps(t *testing.T) {
	im, fake := openGranted(t, plainLane)
	c := holdingCoordinator{&gatheringCoordinator{fakeCoordinator: fake, release: make(chan struct{})}}
	if err := im.v.Follow(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the image is attached again", func() bool { return im.Size() == gatheringSize })
	release := sync.OnceFunc(func() { close(c.release) })
	defer release()
	gone, cancelled, others := new(atomic.Bool), make(chan error, 1), make(chan error, 3)
	<-start(t, im, func(done func(error)) {
		add := func(off int64, aborted *atomic.Bool, answer chan error) {
			limit := waitLimit{maxWait: time.Hour, aborted: aborted}.started()
			r := layout.Range{Off: off, Len: 4096}
			request := unmapRequest{r, time.Now(), limit, func(err error) { answer <- err }}
			if err := im.lanes[0].unmaps.add(request); err != nil {
				t.Error(err)
			}
		}
		add(0, new(atomic.Bool), others)
		add(1<<16, new(atomic.Bool), others)
		add(1<<16+4096, gone, cancelled)
		add(2<<16, new(atomic.Bool), others)
		im.unmapNext(0)
		done(nil)
	})
	eventually.True(t, "three batches are at the coordinator", func() bool { return c.calls.Load() == 3 })
	<-start(t, im, func(done func(error)) { gone.Store(true); Unit{im}.Cancel(0); done(nil) })
	eventually.True(t, "the cancelled unmap ends, and its neighbor is sent again", func() bool {
		return len(cancelled) == 1 && c.calls.Load() >= 4
	})
	if err := <-cancelled; !errors.Is(err, ErrLate) || len(others) > 0 {
		t.Errorf("the cancelled unmap: %v; %d others have ended with it", err, len(others))
	}
	release()
	for range cap(others) {
		if err := <-others; err != nil {
			t.Error("an unmap of another session:", err)
		}
	}
	if blocks, calls := fake.unmapped.Load(), c.calls.Load(); blocks != 3 || calls != 4 || im.unmapping.Load() != 0 {
		t.Errorf("%d blocks were unmapped in %d calls, and %d batches still run", blocks, calls, im.unmapping.Load())
	}
}
