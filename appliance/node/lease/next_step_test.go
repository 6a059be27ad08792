package lease

import (
	"context"
	"slices"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
)

func TestChooseIOStep(t *testing.T) {
	const (
		now    = int64(time.Hour)
		margin = time.Second
		far    = now + int64(8*time.Second)
		edge   = now + int64(margin)
		left   = 7 * time.Second // from now to far's margin
	)
	type state = deadlineState
	for _, c := range []struct {
		name    string
		state   state
		want    ioStep
		expired bool
	}{
		{"valid", state{at: far}, ioStep{wait: left, after: state{at: far}}, false},
		{"just before the margin", state{at: edge + 1}, ioStep{wait: 1, after: state{at: edge + 1}}, false},
		{"at the margin", state{at: edge},
			ioStep{stop: true, wait: margin, after: state{at: edge, stopped: true}}, false},
		{"past the deadline", state{at: now - 1},
			ioStep{stop: true, wait: margin, after: state{at: now - 1, stopped: true}}, false},
		{"no session", state{}, ioStep{stop: true, wait: margin, after: state{stopped: true}}, false},
		{"lost", state{lost: true}, ioStep{stop: true, wait: margin, after: state{stopped: true}}, false},
		{"lost and replaced", state{at: far, lost: true},
			ioStep{stop: true, after: state{at: far, stopped: true}}, false},
		{"stopped already", state{at: edge, stopped: true},
			ioStep{wait: margin, after: state{at: edge, stopped: true}}, true},
		{"stopped, then lost and replaced", state{at: far, lost: true, stopped: true},
			ioStep{after: state{at: far, stopped: true}}, false},
		{"renewed", state{at: far, stopped: true},
			ioStep{resume: true, wait: left, after: state{at: far, stopped: true, resuming: true}}, false},
		{"still draining", state{at: far, stopped: true, resuming: true},
			ioStep{resume: true, wait: left, after: state{at: far, stopped: true, resuming: true}}, false},
		{"lost while draining", state{lost: true, stopped: true, resuming: true},
			ioStep{stop: true, wait: margin, after: state{stopped: true}}, true},
	} {
		f := deadlineFacts{deadlineState: c.state, now: now, margin: margin}
		if got := chooseIOStep(f); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
		if got := f.expired(); got != c.expired {
			t.Errorf("%s: expired: %v, want %v", c.name, got, c.expired)
		}
	}
}

// ioRecorder notes what is done to the I/O of a node without volumes.
type ioRecorder struct {
	noVolumes
	calls []string
}

func (r *ioRecorder) StopIO(context.Context, time.Duration) bool {
	r.calls = append(r.calls, "stop")
	return false
}

func (r *ioRecorder) SuspendIO(context.Context, time.Duration) error {
	r.calls = append(r.calls, "suspend")
	return context.DeadlineExceeded
}

func (r *ioRecorder) ResumeIO(context.Context) { r.calls = append(r.calls, "resume") }

// A renewal resumes I/O at once. A new session does not while I/O of the lost one is in flight.
func TestStepCarriesOutItsChoice(t *testing.T) {
	io := new(ioRecorder)
	m := &Membership{mgr: withoutVolumes(), Shared: true, TTL: 24 * time.Hour}
	m.mgr.failover, m.deadline = io, newIODeadline(m)
	t.Cleanup(m.tasks.Wait)
	step := func(left time.Duration, want ...string) time.Duration {
		t.Helper()
		io.calls = nil
		m.deadline.renewed(elections.Boottime() + int64(left))
		wait := m.deadline.step(t.Context())
		if !slices.Equal(io.calls, want) {
			t.Fatalf("with %v left: %q, want %q", left, io.calls, want)
		}
		return wait
	}
	step(m.TTL)
	step(m.TTL/16, "stop")
	step(m.TTL / 16)
	if wait := step(m.TTL, "resume"); wait != 0 {
		t.Errorf("after a resume of unknown length the clock is read again in %v", wait)
	}
	step(m.TTL)
	m.sessionLost(1, elections.ErrSessionLost)
	step(m.TTL, "stop")
	if wait := step(m.TTL, "suspend"); wait != IdlePoll {
		t.Errorf("the drain is tried again after %v, want %v", wait, IdlePoll)
	}
}

// After a lost session, nothing moves towards a resume until the node has caught up.
func TestReturnWaitsForTheCatchUp(t *testing.T) {
	io, failure := new(ioRecorder), context.DeadlineExceeded
	m := &Membership{mgr: withoutVolumes(), Shared: true, TTL: 24 * time.Hour}
	m.mgr.failover, m.deadline = io, newIODeadline(m)
	t.Cleanup(m.tasks.Wait)
	m.mgr.OnReturn(func(context.Context) error {
		io.calls = append(io.calls, "catch up")
		return failure
	})
	m.sessionLost(1, elections.ErrSessionLost)
	m.deadline.renewed(elections.Boottime() + int64(m.TTL))
	m.deadline.step(t.Context())
	m.deadline.step(t.Context())
	failure = nil
	m.deadline.step(t.Context())
	if want := []string{"stop", "catch up", "catch up", "suspend"}; !slices.Equal(io.calls, want) {
		t.Errorf("%q, want %q", io.calls, want)
	}
}

// The slow part of a return runs after the drain, and I/O resumes only when that part has succeeded.
func TestResumeWaitsForTheRejoin(t *testing.T) {
	io, failure := new(ioRecorder), context.DeadlineExceeded
	m := &Membership{mgr: withoutVolumes(), Shared: true, TTL: 24 * time.Hour}
	m.mgr.failover, m.deadline = io, newIODeadline(m)
	t.Cleanup(m.tasks.Wait)
	m.mgr.AfterDrain(func(context.Context) error {
		io.calls = append(io.calls, "rejoin")
		return failure
	})
	m.sessionLost(1, elections.ErrSessionLost)
	m.deadline.renewed(elections.Boottime() + int64(m.TTL))
	m.deadline.step(t.Context())
	m.draining = false // as finishDrain does, which needs a real session
	m.deadline.step(t.Context())
	failure = nil
	for range 3 {
		m.deadline.step(t.Context())
	}
	if want := []string{"stop", "rejoin", "rejoin", "resume"}; !slices.Equal(io.calls, want) {
		t.Errorf("%q, want %q", io.calls, want)
	}
}

// hungResume is the Failover of a node whose LUN does not answer while I/O resumes, and ignores the cancellation.
type hungResume struct {
	noVolumes
	began   chan context.Context
	release chan struct{}
	stops   int
}

func (h *hungResume) StopIO(context.Context, time.Duration) bool { h.stops++; return false }

func (h *hungResume) ResumeIO(ctx context.Context) {
	h.began <- ctx
	<-h.release
}

// A slow resume must not keep the node from stopping its I/O again, or the guard would kill it.
func TestExpiryInterruptsAResume(t *testing.T) {
	io := &hungResume{began: make(chan context.Context, 1), release: make(chan struct{})}
	m := &Membership{mgr: withoutVolumes(), Shared: true, TTL: 24 * time.Hour}
	m.mgr.failover, m.deadline = io, newIODeadline(m)
	d := m.deadline
	renew := func(left time.Duration) { d.renewed(elections.Boottime() + int64(left)) }
	d.step(t.Context())
	renew(m.TTL)
	stepped := make(chan time.Duration)
	go func() { stepped <- d.step(t.Context()) }()
	resume := <-io.began
	renew(m.TTL / 16)
	if wait := <-stepped; wait != 0 || resume.Err() == nil {
		t.Fatalf("the next step comes in %v, and the resume's context has %v", wait, resume.Err())
	}
	if d.step(t.Context()); io.stops != 2 {
		t.Errorf("I/O was stopped %d times, want 2", io.stops)
	}
	renew(m.TTL)
	if wait := d.step(t.Context()); wait != IdlePoll || len(io.began) != 0 {
		t.Errorf("a second resume has not waited for the first; the next step comes in %v", wait)
	}
	close(io.release)
	m.tasks.Wait()
	if d.step(t.Context()); len(io.began) != 1 || d.stopped {
		t.Error("I/O has not resumed")
	}
	m.tasks.Wait()
}
