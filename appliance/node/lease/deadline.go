package lease

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/internal/clock"
)

// ioDeadline stops this node's I/O before the other nodes can consider its session expired, and
// resumes it once there is a valid session again.
type ioDeadline struct {
	m    *Membership
	wake chan struct{}

	working atomic.Bool // a function of whileValid is running, possibly after its interruption

	until atomic.Pointer[time.Time] // see publish; nil while I/O must not run

	mu sync.Mutex // guards what follows
	deadlineState
	stops uint64 // grows with each stop and resume of I/O; only run changes it
}

func newIODeadline(m *Membership) *ioDeadline { return &ioDeadline{m: m, wake: make(chan struct{}, 1)} }

// renewed is the session's callback for a new deadline. It does not block.
func (d *ioDeadline) renewed(at int64) {
	d.m.guardMu.Lock() // neither I/O nor a mount may begin before the guard has the deadline too
	defer d.m.guardMu.Unlock()
	d.mu.Lock()
	d.at = at
	d.publish()
	d.mu.Unlock()
	if err := d.m.renewGuard(at); err != nil {
		d.m.mgr.deps.Log.Error("cannot send the session deadline to the guard process", "error", err)
	}
	d.kick()
}

// sessionLost records the loss of the session, so that the next step stops I/O.
func (d *ioDeadline) sessionLost() {
	d.mu.Lock()
	d.at, d.lost = 0, true
	d.publish()
	d.mu.Unlock()
	d.kick()
}

func (d *ioDeadline) kick() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// run stops and resumes I/O until ctx ends. It does nothing on a standalone node.
func (d *ioDeadline) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.wake:
		case <-timer.C:
		}
		if d.m.Shared {
			timer.Reset(d.step(ctx))
		}
	}
}

// margin returns how long before the deadline direct I/O stops. That is enough for I/O in flight to
// complete, and less than a session has left during a leader election of the database.
func (d *ioDeadline) margin() time.Duration { return d.m.TTL / 8 }

// step stops or resumes I/O as the deadline requires, and returns the delay until the next step.
func (d *ioDeadline) step(ctx context.Context) time.Duration {
	s := d.beginStep(elections.Boottime)
	switch {
	case s.stop:
		if d.m.mgr.failover.StopIO(ctx, d.margin()) && !d.m.unguarded.Load() {
			stop := d.stops
			d.m.Go(func() { d.m.disarm(ctx, stop) })
		}
		d.m.updateAccessStatesSoon(ctx)
	case s.resume && d.working.Load(), s.resume && !(d.m.catchUp(ctx) && d.m.finishDrain(ctx, d.resumed)):
		return IdlePoll
	case s.resume && d.m.mustRejoin.Load():
		d.postponeResume() // the session may end while the node rejoins, so the next step decides anew
		if d.whileValid(ctx, d.m.rejoin) && d.m.mustRejoin.Load() {
			return min(d.margin(), d.current().left())
		}
		return 0
	case s.resume:
		if !d.whileValid(ctx, d.m.mgr.failover.ResumeIO) {
			d.postponeResume() // the next step stops the volumes that have resumed, or resumes the others
		}
		d.m.updateAccessStatesSoon(ctx)
		return 0 // resuming took time, which s.wait does not know of
	}
	return s.wait
}

// whileValid runs work, and reports whether it has finished. If the session expires or is lost first, it cancels work and
// returns at once: work may wait for the database or a LUN, and the guard kills a node that does not stop its I/O in time.
func (d *ioDeadline) whileValid(ctx context.Context, work func(context.Context)) (finished bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	d.working.Store(true)
	d.m.Go(func() {
		defer close(done)
		defer d.working.Store(false)
		work(ctx)
	})
	for {
		f := d.current()
		if f.expiring() || f.lost {
			return false
		}
		select {
		case <-done:
			return true
		case <-ctx.Done():
			return false
		case <-d.wake:
		case <-time.After(f.left()):
		}
	}
}

// beginStep chooses the next step, and records it as taken.
func (d *ioDeadline) beginStep(now func() int64) ioStep {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := chooseIOStep(d.facts(now()))
	d.deadlineState = s.after
	d.publish()
	if s.stop {
		d.stops++
	}
	return s
}

// facts returns the state as of now. The caller holds d.mu.
func (d *ioDeadline) facts(now int64) deadlineFacts {
	return deadlineFacts{deadlineState: d.deadlineState, now: now, margin: d.margin()}
}

func (d *ioDeadline) resumed() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopped, d.resuming = false, false
	d.publish()
	d.stops++
}

// postponeResume undoes resumed.
func (d *ioDeadline) postponeResume() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopped, d.resuming = true, true
	d.publish()
}

// current returns the present state.
func (d *ioDeadline) current() deadlineFacts {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.facts(elections.Boottime())
}

// expiredSince reports whether I/O has stayed stopped since the given stop, and there is no session under which it
// could resume.
func (d *ioDeadline) expiredSince(stop uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.stops == stop && !d.resuming && d.facts(elections.Boottime()).expired()
}

// AwayLimit is how long I/O may wait on a node that has lost its session or is fenced, before
// initiators are sent to other nodes. Those already report this path as unavailable. The delay
// rides out the database's slower leader elections.
const AwayLimit = 500 * time.Millisecond

// updateAccessStatesSoon updates the ALUA states now and again after AwayLimit. It is called when
// I/O has stopped or resumed.
func (m *Membership) updateAccessStatesSoon(ctx context.Context) {
	m.mgr.exports.UpdateAccessStates()
	m.Go(func() {
		if clock.Sleep(ctx, AwayLimit) == nil {
			m.mgr.exports.UpdateAccessStates()
		}
	})
}
