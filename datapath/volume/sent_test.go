package volume

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// fakeSender is a remote coordinator that keeps the requests of Send until they are answered or swept.
type fakeSender struct {
	*fakeCoordinator
	im                        *Image
	blocking, flushes, drains atomic.Int32
	sweeps                    atomic.Int32
	declines, drained         atomic.Bool
	unsent                    atomic.Bool         // the requests are still queued
	requests                  []*protocol.Request // only the lane uses it
}

func openSender(t *testing.T, o Options) *fakeSender {
	im, fake := openGrantedWith(t, func(r *uring.Ring) Lane { return r }, o)
	s := &fakeSender{fakeCoordinator: fake, im: im}
	im.v.setReason(UserRequest, true)
	if err := im.v.Follow(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.drained.Store(true)
		s.onLane(func() {
			if calls := im.v.remoteCalls.Load(); calls != 0 || im.lanes[0].sent != 0 || len(im.lanes[0].calls) != 0 {
				t.Errorf("%d calls and %d sent transfers remain", calls, im.lanes[0].sent)
			}
		})
		s.answer(nil)
	})
	return s
}

func (s *fakeSender) Send(_ int, r *protocol.Request) bool {
	if s.declines.Load() {
		return false
	}
	s.requests = append(s.requests, r)
	return true
}

func (s *fakeSender) Sweep() {
	s.sweeps.Add(1)
	_ = s.im.v.opts.Lanes[0].Post(func() {
		failure := protocol.ErrUnreachable
		if s.unsent.Load() {
			failure = protocol.ErrUnsent
		}
		s.requests = slices.DeleteFunc(s.requests, func(r *protocol.Request) bool {
			cause := r.Owner.Abandoned(time.Now(), !s.unsent.Load())
			if cause != nil {
				r.Owner.Done(errors.Join(failure, cause))
			}
			return cause != nil
		})
	})
}

func (s *fakeSender) Write(context.Context, protocol.Call, []byte, int64, bool) error {
	s.blocking.Add(1)
	return nil
}

func (s *fakeSender) Flush(context.Context, protocol.Call) error {
	s.flushes.Add(1)
	return nil
}

func (s *fakeSender) Drain(context.Context, protocol.Call) error {
	s.drains.Add(1)
	if !s.drained.Load() {
		return protocol.ErrUnsent
	}
	return nil
}

func (s *fakeSender) onLane(fn func()) {
	_ = s.im.runOnLane(func(_ int, done func(error)) {
		fn()
		done(nil)
	})
}

func (s *fakeSender) answer(err error) { s.onLane(func() { s.answerOnLane(err) }) }

func (s *fakeSender) answerOnLane(err error) {
	for _, r := range s.requests {
		r.Owner.Done(err)
	}
	s.requests = s.requests[:0]
}

// write starts a program's write.
func (s *fakeSender) write() chan error {
	result := make(chan error, 1)
	s.onLane(func() { s.im.Write(0, make([]byte, 512), 1024, true, func(err error) { result <- err }) })
	return result
}

// abortWrite starts an initiator's write and aborts it.
func (s *fakeSender) abortWrite() chan error {
	result, u, aborted := make(chan error, 1), Unit{s.im}, new(atomic.Bool)
	s.onLane(func() {
		u.For(0, aborted)
		u.Write(0, make([]byte, 512), 0, false, func(err error) { result <- err })
		aborted.Store(true)
		u.Cancel(0)
	})
	return result
}

func (s *fakeSender) expect(t *testing.T, result chan error, want error, blockingWrites int32) {
	t.Helper()
	eventually.True(t, "the result", func() bool { return len(result) > 0 })
	if err := <-result; !errors.Is(err, want) || s.blocking.Load() != blockingWrites {
		t.Fatalf("%v after %d blocking writes, want %v after %d", err, s.blocking.Load(), want, blockingWrites)
	}
}

func TestSentWriteIsRetriedByAWorker(t *testing.T) {
	s := openSender(t, Options{})
	for _, x := range []struct {
		answer, want error
		retries      int32
	}{{}, {unix.ENOSPC, unix.ENOSPC, 0}, {protocol.ErrUnsent, nil, 1}, {protocol.ErrStale, nil, 1}, {protocol.ErrUnreachable, nil, 1}} {
		result := s.write()
		r := s.requests[0]
		if !r.Write || !r.FUA || r.Off != 1024 || r.Limit.Deadline.IsZero() || time.Until(r.Limit.Deadline) > MaxWriteWait {
			t.Errorf("request %+v", r)
		}
		s.answer(x.answer)
		s.expect(t, result, x.want, x.retries)
		s.blocking.Store(0)
	}
	s.declines.Store(true)
	s.expect(t, s.write(), nil, 1)
}

func TestSentWriteIsAbortedOnlyAfterDrain(t *testing.T) {
	s := openSender(t, Options{})
	other, aborted := s.write(), s.abortWrite()
	eventually.True(t, "two drains", func() bool { return s.drains.Load() >= 2 || len(aborted) > 0 })
	if len(aborted) > 0 {
		t.Fatal("the write has ended while it could still take effect:", <-aborted)
	}
	s.drained.Store(true)
	s.expect(t, aborted, ErrLate, 0)
	s.answer(nil)
	s.expect(t, other, nil, 0)
}

func TestSenderQueueNeedsNoDrain(t *testing.T) {
	s := openSender(t, Options{})
	s.unsent.Store(true)
	s.expect(t, s.abortWrite(), ErrLate, 0)
	if n := s.drains.Load(); n != 0 {
		t.Errorf("%d drains", n)
	}
}

func TestSenderQueueDropsWritesAfterALostLock(t *testing.T) {
	s := openSender(t, Options{})
	s.unsent.Store(true)
	result := s.write()
	s.im.lockLosses.Add(1)
	s.Sweep()
	s.answer(nil)
	s.expect(t, result, ErrLockLost, 0)
}

func TestSentWriteMovesToTheNextTerm(t *testing.T) {
	s := openSender(t, Options{})
	result := s.write()
	if err := s.im.v.Follow(t.Context(), successor{s.fakeCoordinator}); err != nil {
		t.Fatal(err)
	}
	s.answer(unix.EIO)
	s.expect(t, result, nil, 0)
}

func TestSentWriteIsSweptAtTheEndOfItsTerm(t *testing.T) {
	s := openSender(t, Options{})
	result := s.write()
	s.im.v.Orphan()
	s.onLane(func() {
		if len(s.requests) > 0 {
			t.Error("the write still waits for the old coordinator")
		}
	})
	if err := s.im.v.Follow(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	s.answer(nil)
	s.expect(t, result, nil, 1)
}

func TestSentWriteAwaitsItsAnswerInAHandover(t *testing.T) {
	s := openSender(t, Options{})
	result := s.write()
	s.onLane(func() {
		s.im.v.OrphanAfterAnswers()
		owner, now := s.requests[0].Owner, time.Now()
		if queued, sent := owner.Abandoned(now, false), owner.Abandoned(now, true); queued == nil || sent != nil {
			t.Errorf("queued: %v, sent: %v; want only a queued write to be abandoned", queued, sent)
		}
		s.answerOnLane(nil)
	})
	s.expect(t, result, nil, 0)
}

func TestSentWriteIsSweptAfterAHandover(t *testing.T) {
	s := openSender(t, Options{})
	result := s.write()
	s.im.v.OrphanAfterAnswers()
	eventually.True(t, "the sweep", func() (swept bool) {
		s.onLane(func() { swept = len(s.requests) == 0 })
		return swept
	})
	if err := s.im.v.Follow(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	s.expect(t, result, nil, 1)
	result = s.write()
	s.im.v.OrphanAfterAnswers()
	if err := s.im.v.Follow(t.Context(), successor{s.fakeCoordinator}); err != nil {
		t.Fatal(err)
	}
	s.answer(unix.EIO) // the next term has swept it
	s.expect(t, result, nil, 1)
}

func TestSentWriteIsSweptEarlyInAHandover(t *testing.T) {
	for name, event := range map[string]func(*fakeSender, *atomic.Bool){
		"lost lease": func(s *fakeSender, _ *atomic.Bool) { s.im.v.Orphan() },
		"abort": func(s *fakeSender, aborted *atomic.Bool) {
			aborted.Store(true)
			Unit{s.im}.Cancel(0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := openSender(t, Options{})
			result, u, aborted := make(chan error, 1), Unit{s.im}, new(atomic.Bool)
			s.onLane(func() {
				u.For(0, aborted)
				u.Write(0, make([]byte, 512), 0, false, func(err error) { result <- err })
				s.im.v.OrphanAfterAnswers()
				before := s.sweeps.Load()
				if event(s, aborted); s.sweeps.Load() == before {
					t.Error("the write still waits for the old coordinator")
				}
			})
			s.im.v.GoOffline()
			eventually.True(t, "the result", func() bool { return len(result) > 0 })
		})
	}
}

func TestSentWriteOutlastsAnArrayOutage(t *testing.T) {
	s := openSender(t, Options{})
	result := s.write()
	owner := s.requests[0].Owner
	overdue := time.Now().Add(s.im.v.opts.Redirected)
	if err := owner.Abandoned(overdue, true); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("without an outage: %v", err)
	}
	s.im.v.SetOutage(ArrayOutage)
	if err := owner.Abandoned(overdue, true); err != nil {
		t.Errorf("during an outage: %v", err)
	}
	s.im.v.SetOutage(NoOutage)
	s.answer(nil)
	s.expect(t, result, nil, 0)
}

func TestSentWriteIsFlushedByTheCoordinator(t *testing.T) {
	s := openSender(t, Options{})
	s.im.v.setReason(UserRequest, false)
	if err := s.im.runOnLane(s.im.Flush); err != nil {
		t.Fatal(err)
	}
	s.flushes.Store(0)
	s.im.v.setReason(UserRequest, true)
	flushed := make(chan error, 1)
	s.onLane(func() {
		s.im.Write(0, make([]byte, 512), 0, false, func(error) { s.im.Flush(0, func(err error) { flushed <- err }) })
	})
	s.im.v.setReason(UserRequest, false)
	s.answer(nil)
	s.expect(t, flushed, nil, 0)
	if n := s.flushes.Load(); n != 1 {
		t.Errorf("%d flushes at the coordinator", n)
	}
}

func TestSentTransfersAreBounded(t *testing.T) {
	s := openSender(t, Options{Queue: 1})
	first := s.write()
	s.expect(t, s.write(), ErrBusy, 0)
	s.answer(nil)
	s.expect(t, first, nil, 0)
}

func TestSentTransfersDoNotAllocate(t *testing.T) {
	s := openSender(t, Options{})
	p, completed := make([]byte, 512), 0
	done := func(error) { completed++ }
	s.onLane(func() {
		allocations := testing.AllocsPerRun(999, func() {
			s.im.Write(0, p, 0, false, done)
			s.im.Read(0, p, 0, done)
			s.answerOnLane(nil)
		})
		if allocations != 0 || completed != 2000 {
			t.Errorf("%v allocations for each pair, %d transfers", allocations, completed)
		}
	})
}
