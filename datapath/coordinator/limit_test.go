package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// stalledQueue is an image whose first block is written and whose first writes wait.
type stalledQueue struct {
	*carrierFixture
	resume func()
}

func newStalledQueue(t *testing.T) stalledQueue {
	x := newCarrierFixture(t, filesystem.XFS, coordinator.Options{}, nil)
	if err := x.v.Unmap(ctx, x.call, ranges(4096, carriedSize-4096)); err != nil {
		t.Fatal(err)
	}
	q := stalledQueue{x, x.v.StallFirstWrites(x.call)}
	t.Cleanup(q.resume)
	return q
}

// carry starts a write of two blocks at off.
func (q stalledQueue) carry(t *testing.T, off int64, limit protocol.Limit) {
	t.Helper()
	w := writeTransfer(pattern(8192, 2), off)
	w.Limit = limit
	if len(q.k.Start([]*protocol.Transfer{w})) != 0 {
		t.Fatal("not begun")
	}
}

func (q stalledQueue) awaitWaiting(t *testing.T, n int) {
	t.Helper()
	eventually.True(t, "the writes in the queue", func() bool {
		writing, waiting := q.v.FirstWrites(q.call)
		return writing && waiting == n
	})
}

// expectUnwritten checks the blocks that a dropped write at 0 would have changed.
func (q stalledQueue) expectUnwritten(t *testing.T) {
	t.Helper()
	if !bytes.Equal(q.read(t, 0, 8192), make([]byte, 8192)) {
		t.Error("the write was made")
	}
	l, err := q.v.Layout(q.call)
	if err != nil || l.Bytes(layout.Withheld) != 0 || !l.Is(layout.Range{Off: 4096, Len: 4096}, layout.State.Zero) {
		t.Errorf("the layout knows of the write: %v", err)
	}
}

// A write that is returned only when its turn comes would hold up an abort, and on a slow disk no
// write in the queue would be young enough for the next batch.
func TestQueuedFirstWriteIsReturnedWhenItsLimitPasses(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"deadline", "abort"} {
		t.Run(name, func(t *testing.T) {
			q, aborted := newStalledQueue(t), new(atomic.Bool)
			q.carry(t, 4*mib, protocol.Limit{})
			q.awaitWaiting(t, 0)
			limit := protocol.Limit{Aborted: aborted}
			if name == "deadline" {
				limit = protocol.Limit{Deadline: time.Now().Add(2 * time.Second)}
			}
			q.carry(t, 0, limit)
			q.carry(t, 6*mib, protocol.Limit{Deadline: time.Now().Add(time.Hour)})
			aborted.Store(true)
			q.await(t, 1, false)
			q.resume()
			q.await(t, 2, true)
			q.expectUnwritten(t)
		})
	}
}

func TestFirstWriteIsDroppedFromABatchThatWaited(t *testing.T) {
	q, aborted := newStalledQueue(t), new(atomic.Bool)
	q.carry(t, 0, protocol.Limit{Aborted: aborted})
	q.awaitWaiting(t, 0)
	aborted.Store(true)
	q.resume()
	q.await(t, 1, false)
	q.expectUnwritten(t)
}

func TestBlockingFirstWriteIsDroppedWhenItsCallEnds(t *testing.T) {
	q := newStalledQueue(t)
	wanted, abandon := context.WithCancel(ctx)
	answer := make(chan error, 1)
	go func() { answer <- q.v.Write(wanted, q.call, pattern(8192, 2), 0, false) }()
	q.awaitWaiting(t, 0)
	abandon()
	q.resume()
	if err := <-answer; !errors.Is(err, protocol.ErrUnsent) {
		t.Error(err)
	}
	q.expectUnwritten(t)
}

func TestCarrierReturnsAnOverwriteWhoseLimitHasPassed(t *testing.T) {
	x := newCarrierFixture(t, filesystem.XFS, coordinator.Options{}, nil)
	w := writeTransfer(pattern(4096, 2), 0)
	w.Limit.Deadline = time.Now()
	if len(x.k.Start([]*protocol.Transfer{w})) == 0 {
		x.await(t, 1, false)
	}
	if !bytes.Equal(x.read(t, 0, 4096), make([]byte, 4096)) {
		t.Error("the write was made")
	}
}

// everyChange returns one call of each kind. They need an image of 1 MiB whose first 64 KiB are
// pattern 1.
func everyChange(o *attachedImage) map[string]func(context.Context) error {
	v, p := o.v, pattern(4096, 2)
	return map[string]func(context.Context) error{
		"overwrite":     func(ctx context.Context) error { return v.Write(ctx, o.call, p, 0, false) },
		"first write":   func(ctx context.Context) error { return v.Write(ctx, o.call, p, mib/2, false) },
		"partial write": func(ctx context.Context) error { return v.Write(ctx, o.call, p[:512], mib/2+8192, false) },
		"unmap":         func(ctx context.Context) error { return v.Unmap(ctx, o.call, ranges(8192, 4096)) },
		"bytes":         func(ctx context.Context) error { return v.WriteBytes(ctx, o.call, p[:3], 16385) },
		"append":        func(ctx context.Context) error { return v.WriteBytes(ctx, o.call, p[:3], mib) },
		"copy": func(ctx context.Context) error {
			return v.Copy(ctx, o.call, 3*mib/4, o.call, layout.Range{Off: 32768, Len: 4096})
		},
		"compare and write": func(ctx context.Context) error {
			_, err := v.CompareAndWrite(ctx, o.call, make([]byte, 4096), p, mib/4, false)
			return err
		},
	}
}

func TestNoChangeBeginsAfterItsLimit(t *testing.T) {
	o := scratch(t, filesystem.XFS).image(t, "a", mib)
	o.write(t, pattern(64<<10, 1), 0)
	aborted := new(atomic.Bool)
	aborted.Store(true)
	for name, change := range everyChange(o) {
		before := o.read(t, 0, mib)
		for _, limit := range []protocol.Limit{{Deadline: time.Now()}, {Aborted: aborted}} {
			if err := change(protocol.WithLimit(ctx, limit)); !errors.Is(err, protocol.ErrUnsent) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if !bytes.Equal(o.read(t, 0, mib), before) {
			t.Errorf("%s was made", name)
		}
		if err := change(protocol.WithLimit(ctx, protocol.Limit{Deadline: time.Now().Add(time.Hour)})); err != nil {
			t.Errorf("%s in time: %v", name, err)
		}
	}
}

// While a copy waits for the I/O on its source, no write to its target may be direct: the copy would replace that write
// even if its own deadline had passed in the meantime.
func TestCopyRecallsItsTargetFirst(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	v.image(t, "a", mib)
	v.image(t, "b", mib)
	a, b := v.attachLocal(t, "a"), v.attachLocal(t, "b")
	r := layout.Range{Len: 4096}
	for _, pair := range [][2]*localNode{{a, b}, {b, a}} { // the order of their IDs must not matter
		source, target := pair[0], pair[1]
		if err := v.Copy(ctx, target.call, 0, source.call, r); err != nil { // an image's first copy recalls more
			t.Fatal(err)
		}
		before := target.recalled()
		copied := make(chan error, 1)
		func() {
			source.mu.Lock() // stalls its recall
			defer source.mu.Unlock()
			go func() { copied <- v.Copy(ctx, target.call, 0, source.call, r) }()
			eventually.True(t, "the target is recalled", func() bool { return target.recalled() > before })
		}()
		if err := <-copied; err != nil {
			t.Fatal(err)
		}
	}
}
