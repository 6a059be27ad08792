package volume

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/internal/bars"
)

// silentCoordinator blocks writes until their context ends.
type silentCoordinator struct {
	*fakeCoordinator
	asked chan struct{}
}

func (c *silentCoordinator) Write(ctx context.Context, _ protocol.Call, _ []byte, _ int64, _ bool) error {
	c.asked <- struct{}{}
	<-ctx.Done()
	return protocol.ErrUnreachable
}

// TestCancelledIsNotMade checks that commands of an ended session fail promptly, wherever they
// wait, and are never executed.
func TestCancelledIsNotMade(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	v := im.v
	buf := v.opts.Engine.Pool().Get(4096)
	defer v.opts.Engine.Pool().Put(buf)
	quiet := &silentCoordinator{c, make(chan struct{}, 16)}
	follow := func(c protocol.Coordinator) {
		t.Helper()
		if err := v.Follow(t.Context(), c); err != nil {
			t.Fatal(err)
		}
	}
	write := func(u Unit, done func(error)) { u.Write(0, buf, 0, false, done) }
	unmap := func(u Unit, done func(error)) { u.Unmap(0, 0, 4096, done) }
	paused := func() func() {
		if err := v.Suspend(t.Context(), LeaseLost); err != nil {
			t.Fatal(err)
		}
		return func() { v.Resume(LeaseLost) }
	}
	orphan := func() func() {
		v.setReason(UserRequest, true)
		v.Orphan()
		return func() { follow(c); v.setReason(UserRequest, false) }
	}
	cut := func() func() {
		v.setReason(UserRequest, true)
		follow(quiet)
		return func() { follow(c); v.setReason(UserRequest, false) }
	}
	for name, x := range map[string]struct {
		begin func() (end func())
		do    func(Unit, func(error))
	}{
		"write, paused":         {paused, write},
		"write, no coordinator": {orphan, write},
		"write, no answer":      {cut, write},
		"unmap, paused":         {paused, unmap},
		"unmap, no coordinator": {orphan, unmap},
		"read, paused":          {paused, func(u Unit, done func(error)) { u.Read(0, buf, 0, done) }},
		"flush, paused":         {paused, func(u Unit, done func(error)) { u.Flush(0, done) }},
		"flush, no coordinator": {orphan, func(u Unit, done func(error)) { u.Flush(0, done) }},
		"compare, paused": {paused, func(u Unit, done func(error)) {
			u.CompareAndWrite(0, buf, buf, 0, false, func(_ int, err error) { done(err) })
		}},
		"compare, no coordinator": {orphan, func(u Unit, done func(error)) {
			u.CompareAndWrite(0, buf, buf, 0, false, func(_ int, err error) { done(err) })
		}},
	} {
		c.written.Store(0)
		c.unmapped.Store(0)
		end := x.begin()
		var gone atomic.Bool
		answer, other := make(chan error, 1), make(chan error, 1)
		on := func(fn func()) {
			t.Helper()
			if err := v.opts.Lanes[0].Post(fn); err != nil {
				t.Fatal(err)
			}
		}
		on(func() {
			u := Unit{im}
			u.For(0, &gone)
			x.do(u, func(err error) { answer <- err })
			u.For(0, new(atomic.Bool))
			u.Read(0, buf, 0, func(err error) { other <- err })
		})
		time.Sleep(10 * time.Millisecond)
		canceled := time.Now()
		on(func() {
			gone.Store(true)
			Unit{im}.Cancel(0)
		})
		select {
		case err := <-answer:
			if !errors.Is(err, ErrLate) {
				t.Errorf("%s: %v", name, err)
			}
			bars.AtMost(t, name, time.Since(canceled), time.Second)
		case <-time.After(MaxWriteWait): // an abort must be answered before the initiator gives up the path
			t.Errorf("%s: it waits on", name)
		}
		end()
		if err := <-other; err != nil {
			t.Errorf("%s: the read of another session: %v", name, err)
		}
		if n := c.written.Load() + c.unmapped.Load(); n != 0 {
			t.Errorf("%s: made %d times", name, n)
		}
	}
}

// TestCancelNeedsNoWorker aborts a write behind as many that hang as there are workers.
func TestCancelNeedsNoWorker(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	v, u := im.v, Unit{im}
	v.setReason(UserRequest, true)
	if err := v.Follow(t.Context(), &silentCoordinator{c, make(chan struct{}, 2*v.opts.Workers)}); err != nil {
		t.Fatal(err)
	}
	var others, gone atomic.Bool
	err := im.runOnLane(func(lane int, done func(error)) {
		for range v.opts.Workers {
			u.For(lane, &others)
			u.Write(lane, make([]byte, 512), 0, false, func(error) {})
		}
		var answer error
		u.For(lane, &gone)
		u.Write(lane, make([]byte, 512), 0, false, func(err error) { answer = err })
		gone.Store(true)
		u.Cancel(lane)
		done(answer)
		others.Store(true)
		u.Cancel(lane)
	})
	if !errors.Is(err, ErrLate) {
		t.Errorf("not answered at once: %v", err)
	}
}

func (c *silentCoordinator) CompareAndWrite(ctx context.Context, _ protocol.Call, _, _ []byte, _ int64, _ bool) (int, error) {
	c.asked <- struct{}{}
	<-ctx.Done()
	return -1, errors.Join(protocol.ErrUnreachable, context.Cause(ctx))
}

// TestCancelledSwapDoesNotLinger checks that answerLimit applies only to the end of a term.
func TestCancelledSwapDoesNotLinger(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	quiet, u := &silentCoordinator{c, make(chan struct{})}, Unit{im}
	if err := im.v.Follow(t.Context(), quiet); err != nil {
		t.Fatal(err)
	}
	err := im.runOnLane(func(lane int, done func(error)) {
		var gone atomic.Bool
		u.For(lane, &gone)
		u.CompareAndWrite(lane, make([]byte, 512), make([]byte, 512), 0, false, func(_ int, err error) { done(err) })
		<-quiet.asked
		gone.Store(true)
		u.Cancel(lane)
	})
	if !errors.Is(err, protocol.ErrOutcome) || !strings.Contains(err.Error(), protocol.ErrAbandoned.Error()) {
		t.Error(err)
	}
}
