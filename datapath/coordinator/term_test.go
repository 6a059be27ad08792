package coordinator_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// within returns a context that times out after d.
func within(t testing.TB, d time.Duration) context.Context {
	limit, cancel := context.WithTimeout(ctx, d)
	t.Cleanup(cancel)
	return limit
}

// TestBarrier starts a term while two nodes may hold older layouts.
func TestBarrier(t *testing.T) {
	dev := format(t, filesystem.XFS, 400*mib, loopdev.Options{})
	first := mountAt(t, dev, 1)
	o := first.image(t, "a", 4*mib)
	o.write(t, pattern(4096, 1), 0)
	if err := first.Create(ctx, first.meta(), "b", protocol.CreateOptions{Size: mib}); err != nil {
		t.Fatal(err)
	}
	if err := first.Handover(ctx); err != nil {
		t.Fatal(err)
	}
	v := mountWith(t, dev, coordinator.Options{Epoch: 2, Members: []protocol.NodeID{"n1", "n2"}})
	o = v.attach(t, "a")
	own := layout.Range{Len: 4096}
	if near := v.attachLocal(t, "a"); !near.layout().Is(own, layout.State.Writable) {
		t.Fatalf("nothing granted before the barrier: %v", near.layout().Extents())
	}
	if l := o.granted(t, 0); !l.Is(own, layout.State.Writable) {
		t.Fatalf("nothing granted to another node before the barrier: %v", l.Extents())
	}
	o.read(t, 0, 4096)
	o.write(t, pattern(4096, 2), 0)
	if err := v.Flush(ctx, o.call); err != nil {
		t.Fatal(err)
	}
	if err := v.Create(ctx, v.meta(), "new", protocol.CreateOptions{Size: mib}); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(context.Context) error{
		"unmap":            func(c context.Context) error { return v.Unmap(c, o.call, []layout.Range{{Len: 4096}}) },
		"allocate":         func(c context.Context) error { return v.Write(c, o.call, pattern(4096, 2), 2*mib, false) },
		"allocate in part": func(c context.Context) error { return v.Write(c, o.call, pattern(512, 2), 2*mib, false) },
		"compare": func(c context.Context) error {
			_, err := v.CompareAndWrite(c, o.call, pattern(512, 1), pattern(512, 2), 0, false)
			return err
		},
		"copy":   func(c context.Context) error { return v.Copy(c, o.call, mib, o.call, layout.Range{Len: 4096}) },
		"clone":  func(c context.Context) error { return v.Clone(c, v.meta(), "a", "c") },
		"clone2": func(c context.Context) error { return v.Clone(c, v.meta(), "b", "c") },
		"resize": func(c context.Context) error { return v.Resize(c, v.meta(), "b", 2*mib, false) },
		"delete": func(c context.Context) error { return v.Delete(c, v.meta(), "b") },
		"rename": func(c context.Context) error { return v.Rename(c, v.meta(), "b", "d") },
	} {
		var err error
		eventually.True(t, name+" to reach the barrier before its context ends", func() bool {
			err = change(within(t, 20*time.Millisecond))
			early := errors.Is(err, protocol.ErrUnsent) || errors.Is(err, context.DeadlineExceeded)
			return !early || errors.Is(err, coordinator.ErrRecall)
		})
		if !errors.Is(err, coordinator.ErrRecall) {
			t.Errorf("%s before the barrier: %v", name, err)
		}
	}
	if err := v.Acknowledge(ctx, "n1", 1); !errors.Is(err, protocol.ErrStale) {
		t.Fatal("an older epoch", err)
	}
	if err := v.Acknowledge(ctx, "n1", 2); err != nil {
		t.Fatal(err)
	}
	waits := make(chan error, 1)
	go func() { waits <- v.Delete(ctx, v.meta(), "b") }()
	another := v.attach(t, "a") // nodes attach while a change waits
	v.Expel("n2", 0)
	if err := <-waits; err != nil {
		t.Fatal(err)
	}
	another.write(t, pattern(4096, 3), 2*mib)
}

// TestBarrierFencesTheSilent has a member that never acknowledges.
func TestBarrierFencesTheSilent(t *testing.T) {
	t.Parallel()
	var tries atomic.Int32
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{
		Epoch: 1, Members: []protocol.NodeID{"n1", "n2"}, RecallTimeout: shortWait,
		Fence: func(_ context.Context, node protocol.NodeID) error {
			if node != "n2" {
				t.Errorf("fenced %s", node)
			}
			if tries.Add(1) < 3 {
				return errors.New("no answer")
			}
			return nil
		}})
	if err := v.Acknowledge(ctx, "n1", 1); err != nil {
		t.Fatal(err)
	}
	v.image(t, "a", mib).write(t, pattern(512, 1), 0)
	if tries.Load() != 3 {
		t.Fatal(tries.Load(), "tries")
	}
}

// TestBarrierWaitsForASlowDisk has a member that keeps trying to follow, as while it waits for older I/O.
func TestBarrierWaitsForASlowDisk(t *testing.T) {
	const recall, slowDisk = 2 * time.Second, 4 * time.Second
	device := format(t, filesystem.XFS, 400*mib, loopdev.Options{})
	var fencedAfter atomic.Int64
	began := time.Now()
	v := mountWith(t, device, coordinator.Options{
		Epoch: 1, Members: []protocol.NodeID{"n2"}, RecallTimeout: recall, SlowDiskTimeout: slowDisk,
		Fence: func(context.Context, protocol.NodeID) error {
			fencedAfter.CompareAndSwap(0, int64(time.Since(began)))
			return nil
		}})
	tried, silence := began, time.Duration(0) // a stalled machine makes the member silent, which is rightly fenced
	eventually.True(t, "the node is fenced", func() bool {
		now := time.Now()
		_, err := v.ClaimLocks(ctx, "n2", 1, protocol.Claim{})
		tried, silence = now, max(silence, time.Since(tried))
		return fencedAfter.Load() != 0 && errors.Is(err, protocol.ErrStale)
	})
	if took := time.Duration(fencedAfter.Load()); took < slowDisk && silence < recall {
		t.Errorf("fenced after %v, and it was silent for %v at most", took, silence)
	}
}

// silentHolder is a holder whose node answers no recall.
type silentHolder struct{ asked atomic.Int32 }

func (s *silentHolder) Recall(ctx context.Context, _ protocol.Recall) error {
	s.asked.Add(1)
	<-ctx.Done()
	return ctx.Err()
}

func (s *silentHolder) Publish(protocol.Grant) {}

// TestSilentHolderIsFenced: it is asked again, then fenced until that is proven, and then the
// change goes on; also when nobody waits for the change any more.
func TestSilentHolderIsFenced(t *testing.T) {
	t.Parallel()
	for name, patient := range map[string]bool{"patient": true, "gone": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var tries atomic.Int32
			v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{
				Epoch: 1, AnswerTimeout: shortWait / 10, RecallTimeout: shortWait,
				Fence: func(_ context.Context, node protocol.NodeID) error {
					if node != "dead" {
						t.Errorf("fenced %s", node)
					}
					if tries.Add(1) < 3 {
						return errors.New("no answer")
					}
					return nil
				}})
			o := v.image(t, "a", 4*mib)
			h := &silentHolder{}
			if _, _, err := v.Attach(ctx, "dead", "a", h); err != nil {
				t.Fatal(err)
			}
			o.granted(t, 0) // and so the other has it too
			wanted, giveUp := context.WithTimeout(ctx, eventually.Limit)
			defer giveUp()
			wrote := make(chan error, 1)
			go func() { wrote <- v.Write(wanted, o.call, pattern(512, 1), 0, false) }()
			eventually.True(t, "the recall", func() bool { return h.asked.Load() > 0 })
			if !patient {
				giveUp()
			}
			if err := <-wrote; patient && err != nil || !patient && !errors.Is(err, coordinator.ErrRecall) {
				t.Fatal(err)
			}
			eventually.True(t, "the node is fenced", func() bool { return tries.Load() == 3 })
			eventually.True(t, "the recall ends", func() bool {
				o.mu.Lock()
				defer o.mu.Unlock()
				return o.view.Recalls() == 0
			})
			if n := h.asked.Load(); n < 3 {
				t.Errorf("asked %d times", n)
			}
			if _, _, err := v.Attach(ctx, "dead", "a", h); !errors.Is(err, protocol.ErrStale) {
				t.Errorf("a fenced node came back: %v", err)
			}
			o.write(t, pattern(512, 2), 2*mib)
		})
	}
}

// TestNewProcessEndsTheOld restarts a node while a change waits for its old process.
func TestNewProcessEndsTheOld(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	if err := v.Hello(ctx, "n2", 1); err != nil {
		t.Fatal(err)
	}
	h := &silentHolder{}
	if _, _, err := v.Attach(ctx, "n2", "a", h); err != nil {
		t.Fatal(err)
	}
	o.granted(t, 0)
	wrote := make(chan error, 1)
	go func() { wrote <- v.Write(ctx, o.call, pattern(512, 1), 0, false) }()
	eventually.True(t, "the recall", func() bool { return h.asked.Load() > 0 })
	if err := errors.Join(v.Hello(ctx, "n2", 1), v.Hello(ctx, "n2", 2)); err != nil {
		t.Fatal(err)
	}
	if err := <-wrote; err != nil {
		t.Fatal(err)
	}
	if err := v.Hello(ctx, "n2", 1); !errors.Is(err, protocol.ErrStale) {
		t.Fatal("an old process is heard", err)
	}
	if st, err := v.Stat(ctx, "a"); err != nil || st.Opens != 1 {
		t.Fatal(st, err)
	}
}

// TestFencedProcessIsNotTheNext completes a slow fence after the node has restarted. The new
// process must still get recalls.
func TestFencedProcessIsNotTheNext(t *testing.T) {
	t.Parallel()
	fencing, proven := make(chan struct{}), make(chan struct{})
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{
		Epoch: 1, AnswerTimeout: shortWait / 10, RecallTimeout: shortWait,
		Fence: func(context.Context, protocol.NodeID) error {
			close(fencing)
			<-proven
			return nil
		}})
	if err := v.Hello(ctx, "n1", 1); err != nil {
		t.Fatal(err)
	}
	o := v.image(t, "a", 4*mib)
	if _, _, err := v.Attach(ctx, "n1", "a", &silentHolder{}); err != nil {
		t.Fatal(err)
	}
	o.granted(t, 0)
	wrote := make(chan error, 1)
	go func() { wrote <- v.Write(ctx, o.call, pattern(512, 1), 0, false) }()
	<-fencing
	if err := errors.Join(v.Hello(ctx, "n1", 2), <-wrote); err != nil {
		t.Fatal(err)
	}
	next := v.attach(t, "a")
	next.granted(t, 0)
	close(proven)
	time.Sleep(100 * time.Millisecond) // lets Expel run
	if err := v.Unmap(ctx, next.call, []layout.Range{{Len: 4096}}); err != nil || len(next.recalls) != 1 {
		t.Fatalf("%v; recalled %d times", err, len(next.recalls))
	}
}

// TestNextProcessIsNotFenced checks that a failed fence is not retried after the node has
// restarted.
func TestNextProcessIsNotFenced(t *testing.T) {
	t.Parallel()
	var tries atomic.Int32
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{
		Epoch: 1, AnswerTimeout: shortWait / 10, RecallTimeout: shortWait,
		Fence: func(context.Context, protocol.NodeID) error {
			tries.Add(1)
			return errors.New("no answer")
		}})
	o := v.image(t, "a", 4*mib)
	if err := v.Hello(ctx, "n2", 1); err != nil {
		t.Fatal(err)
	}
	if _, _, err := v.Attach(ctx, "n2", "a", &silentHolder{}); err != nil {
		t.Fatal(err)
	}
	o.granted(t, 0)
	wrote := make(chan error, 1)
	go func() { wrote <- v.Write(ctx, o.call, pattern(512, 1), 0, false) }()
	eventually.True(t, "a try", func() bool { return tries.Load() > 0 })
	if err := errors.Join(v.Hello(ctx, "n2", 2), <-wrote); err != nil {
		t.Fatal(err)
	}
	before := tries.Load()
	time.Sleep(500 * time.Millisecond) // long enough for further tries
	if n := tries.Load(); n > before {
		t.Errorf("the next process was fenced %d times", n-before)
	}
}

// blockingHolder blocks in Publish.
type blockingHolder struct{ told, goOn chan struct{} }

func (blockingHolder) Recall(context.Context, protocol.Recall) error { return nil }

func (h blockingHolder) Publish(protocol.Grant) {
	close(h.told)
	<-h.goOn
}

// TestExpelLeavesTheNextProcess opens images from a new process while the Expel of the old one is
// blocked on a busy image.
func TestExpelLeavesTheNextProcess(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	const images = 10
	for i := range images {
		v.image(t, strconv.Itoa(i), mib)
	}
	if err := v.Create(ctx, v.meta(), "busy", protocol.CreateOptions{Size: mib}); err != nil {
		t.Fatal(err)
	}
	h := blockingHolder{make(chan struct{}), make(chan struct{})}
	g, id, err := v.Attach(ctx, "n1", "busy", h)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = v.Detach(ctx, g.Call, id) }()
	var others sync.WaitGroup
	// growth notifies every holder
	others.Go(func() { _ = v.WriteBytes(ctx, g.Call, pattern(4096, 1), mib) })
	<-h.told
	others.Go(func() { v.Expel("n2", 1) })
	eventually.True(t, "the node is refused", func() bool {
		return errors.Is(v.Acknowledge(ctx, "n2", v.Epoch()), protocol.ErrStale)
	})
	if err := v.Hello(ctx, "n2", 2); err != nil {
		t.Fatal(err)
	}
	defer v.Expel("n2", 2)
	for i := range images {
		if _, _, err := v.Attach(ctx, "n2", strconv.Itoa(i), &silentHolder{}); err != nil {
			t.Fatal(err)
		}
	}
	close(h.goOn)
	others.Wait()
	for i := range images {
		if st, err := v.Stat(ctx, strconv.Itoa(i)); err != nil || st.Opens != 2 {
			t.Errorf("image %d is open %d times: %v", i, st.Opens, err)
		}
	}
}

// A node restarts during a recall that goes on waiting for the slow disk of another node.
func TestRecallSparesRestartedNode(t *testing.T) {
	t.Parallel()
	const timeout = 3 * time.Second
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{
		Epoch: 1, RecallTimeout: timeout,
		Fence: func(_ context.Context, node protocol.NodeID) error {
			t.Errorf("node %s is fenced", node)
			return nil
		},
	})
	slow := v.image(t, "a", mib)
	slow.write(t, pattern(4096, 1), 0)
	must(t, v.Hello(ctx, "n2", 1))
	restarted, err := v.tryAttachAs("n2", "a")
	must(t, err)
	slow.grantedAll(t)
	restarted.grantedAll(t)
	slow.refuses(protocol.ErrDraining)
	restarted.refuses(protocol.ErrUnreachable)
	before := restarted.recalled()
	unmapped := make(chan error, 1)
	go func() { unmapped <- v.Unmap(ctx, slow.call, ranges(0, 4096)) }()
	eventually.True(t, "the recall", func() bool { return restarted.recalled() > before })
	must(t, v.Hello(ctx, "n2", 2))
	time.Sleep(timeout + time.Second)
	slow.refuses(nil)
	must(t, <-unmapped)
}
