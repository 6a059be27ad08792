package volume

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// movableRig has a MovableUnit whose changes all go to a coordinator that counts them.
type movableRig struct {
	*MovableUnit
	t           *testing.T
	coordinator *fakeCoordinator
	buf         []byte
}

func newMovableRig(t *testing.T) *movableRig {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	im.v.setReason(UserRequest, true)
	r := &movableRig{NewMovableUnit(im), t, c, im.v.opts.Engine.Pool().Get(4096)}
	t.Cleanup(func() { im.v.opts.Engine.Pool().Put(r.buf) })
	return r
}

// onLane runs fn on lane 0, and waits for its return.
func (r *movableRig) onLane(fn func()) {
	returned := make(chan struct{})
	if err := r.Image().v.post(r.t.Context(), 0, func() { fn(); close(returned) }); err != nil {
		r.t.Fatal(err)
	}
	<-returned
}

// write begins a write whose MaxWriteWait counts from an hour ahead, so that a busy machine cannot make it late.
func (r *movableRig) write(aborted *atomic.Bool) <-chan error {
	result := make(chan error, 1)
	r.onLane(func() {
		u, lane := Unit{r.Image()}, &r.lanes[0]
		position := len(lane.waiting)
		u.continueWait(0, waitLimit{since: time.Now().Add(time.Hour)})
		r.For(0, aborted)
		r.Write(0, r.buf, 0, false, func(err error) { result <- err })
		if len(lane.waiting) > position { // a delayed write has its own limit, and has not taken the lane's
			u.nextLimit(0, 0)
			limit := &lane.waiting[position].limit
			limit.since = limit.since.Add(time.Hour)
		}
	})
	return result
}

// await returns the result of a write.
func (r *movableRig) await(result <-chan error) error {
	r.t.Helper()
	eventually.True(r.t, "the end of a write", func() bool { return len(result) > 0 })
	return <-result
}

func (r *movableRig) waiting() (n int) {
	r.onLane(func() { n = len(r.lanes[0].waiting) })
	return n
}

// expectWaiting checks the number of delayed writes, after the lane has acted on all earlier calls.
func (r *movableRig) expectWaiting(when string, want int) {
	r.t.Helper()
	if got := r.waiting(); got != want {
		r.t.Fatalf("%s %d writes wait, want %d", when, got, want)
	}
}

func TestHeldWriteEndsByItsOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(r *movableRig, aborted *atomic.Bool)
		want error
	}{
		"resumed": {func(r *movableRig, _ *atomic.Bool) { r.Resume() }, nil},
		"left":    {func(r *movableRig, _ *atomic.Bool) { r.Leave(); r.Resume() }, ErrUseOtherPath},
		"preempted": {func(r *movableRig, aborted *atomic.Bool) {
			r.onLane(func() { aborted.Store(true); r.Cancel(0) })
		}, ErrLate},
		"too late": {func(r *movableRig, _ *atomic.Bool) {
			r.onLane(func() { r.lanes[0].waiting[0].limit.since = time.Now().Add(-2 * MaxWriteWait) })
			r.Resume()
		}, ErrLate},
	} {
		r, aborted := newMovableRig(t), new(atomic.Bool)
		log := r.Image().LogChanges()
		r.Hold()
		result := r.write(aborted)
		if mapped, _ := r.Mapped(0); r.waiting() != 1 || !mapped || r.Image().AwaitIdle(t.Context()) != nil {
			t.Fatalf("%s: the write is not held", name)
		}
		c.end(r, aborted)
		err := r.await(result)
		if changed, _ := log.Take(); !errors.Is(err, c.want) || (len(changed) == 1) != (c.want == nil) {
			t.Errorf("%s: %v, and %v is changed", name, err, changed)
		}
	}
}

func TestHeldWriteFollowsTheSwitch(t *testing.T) {
	r := newMovableRig(t)
	source := r.Image()
	copied := newImage(source.v, "copy")
	a := copied.newAttachment(source.v.term.Load())
	if err := a.activate(protocol.Grant{Call: protocol.Call{Image: 2, Epoch: 1}, Size: 8192}, 2); err != nil {
		t.Fatal(err)
	}
	oldLog, newLog := source.LogChanges(), copied.LogChanges()
	r.Hold()
	result := r.write(nil)
	if r.Switch(copied) != source {
		t.Fatal("the old image is not handed back")
	}
	err := r.await(result)
	before, _ := oldLog.Take()
	if after, _ := newLog.Take(); err != nil || len(before) != 0 || len(after) != 1 {
		t.Fatalf("%v; the old image has %v, the new one %v", err, before, after)
	}
}

func TestSlowedWritesWaitForCredit(t *testing.T) {
	r := newMovableRig(t)
	r.Slow(1, time.Hour)
	results := []<-chan error{r.write(nil), r.write(nil), r.write(nil)}
	r.expectWaiting("with credit for one of three writes", 2)
	r.Slow(CopyCost(4096), time.Hour)
	r.expectWaiting("with credit for a second write", 1)
	r.Slow(0, -time.Second)
	r.expectWaiting("after the slowing has expired", 0)
	for i, result := range results {
		if err := r.await(result); err != nil {
			t.Errorf("write %d: %v", i, err)
		}
	}
	if n := int(r.coordinator.written.Load()); n != len(results) {
		t.Errorf("%d of %d writes were executed", n, len(results))
	}
}

// If the leader of a move falls silent, only the unit's own timer can release a slowed write.
func TestSlowedWriteOutlastsASilentLeader(t *testing.T) {
	r := newMovableRig(t)
	r.Slow(0, time.Hour)
	result := r.write(nil)
	r.expectWaiting("without credit", 1)
	r.Slow(0, 2*delayCheck)
	if err := r.await(result); err != nil {
		t.Fatal(err)
	}
}

func TestChangeLogHasEachKindOfChange(t *testing.T) {
	r := newMovableRig(t)
	im := r.Image()
	log := im.LogChanges()
	for name, change := range map[string]func(done func(error)){
		"write": func(done func(error)) { r.Write(0, r.buf, 0, false, done) },
		"unmap": func(done func(error)) { r.Unmap(0, 0, 4096, done) },
		"compare and write": func(done func(error)) {
			r.CompareAndWrite(0, r.buf, r.buf, 0, false, func(_ int, err error) { done(err) })
		},
	} {
		err := im.runOnLane(func(_ int, done func(error)) { change(done) })
		if changed, _ := log.Take(); err != nil || !slices.Equal(changed, []layout.Range{{Len: 4096}}) {
			t.Errorf("%s: %v, %v", name, changed, err)
		}
	}
	im.logChange(layout.Range{Len: 512}, protocol.ErrOutcome)
	if _, err := log.Take(); err == nil {
		t.Error("a change that may still be made leaves no doubt")
	}
}

func TestImageWithAnUnansweredWriteIsNotIdle(t *testing.T) {
	r := newMovableRig(t)
	quiet, v := &silentCoordinator{r.coordinator, make(chan struct{}, 16)}, r.Image().v
	if err := v.Follow(t.Context(), quiet); err != nil {
		t.Fatal(err)
	}
	result := r.write(nil)
	<-quiet.asked
	brief, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if r.Image().AwaitIdle(brief) == nil {
		t.Error("it is idle")
	}
	if err := errors.Join(v.Follow(t.Context(), r.coordinator), r.await(result)); err != nil {
		t.Fatal(err)
	}
}
