package lease

import (
	"context"
	"sync"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/internal/clock"
)

// ioDeadline stops this node's I/O before the other nodes can consider its session expired, and
// resumes it once there is a valid session again.
type ioDeadline struct {
	m    *Membership
	wake chan struct{}

	mu       sync.Mutex // guards what follows
	at       int64      // CLOCK_BOOTTIME, ns; 0: there is no session
	lost     bool       // a session was lost since the last step
	stopped  bool       // I/O was stopped
	resuming bool       // resuming waits for the I/O of an earlier incarnation to drain
}

func newIODeadline(m *Membership) *ioDeadline { return &ioDeadline{m: m, wake: make(chan struct{}, 1)} }

// renewed is the session's callback for a new deadline. It does not block.
func (d *ioDeadline) renewed(at int64) {
	d.mu.Lock()
	d.at = at
	d.mu.Unlock()
	if err := d.m.renewGuard(at); err != nil {
		d.m.mgr.log.Error("the guard process was not told of the session", "error", err)
	}
	d.kick()
}

// sessionLost records the loss of the session, so that the next step stops I/O.
func (d *ioDeadline) sessionLost() {
	d.mu.Lock()
	d.at, d.lost = 0, true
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

// step stops or resumes I/O as the deadline requires, and returns the delay until the next step. A
// lost session stops I/O even if a new one exists already, because the lost one is fenced.
func (d *ioDeadline) step(ctx context.Context) time.Duration {
	d.mu.Lock()
	left := time.Duration(d.at-elections.Boottime()) - d.margin()
	near := d.expiring()
	again := d.lost && !near
	gone := near || d.lost
	stop, resume := gone && (!d.stopped || d.resuming), !gone && d.stopped
	d.lost, d.stopped, d.resuming = false, gone || d.stopped, resume
	d.mu.Unlock()
	switch {
	case stop:
		if d.m.mgr.failover.StopIO(ctx, d.margin()) && !d.m.unguarded.Load() {
			d.m.Go(func() { d.m.disarm(ctx) })
		}
		d.m.updateAccessStatesSoon(ctx)
	case resume && !d.m.finishDrain(ctx, d.resumed):
		return IdlePoll
	case resume:
		d.m.mgr.failover.ResumeIO(ctx)
		d.m.updateAccessStatesSoon(ctx)
	}
	switch {
	case again:
		return 0
	case gone:
		return d.margin()
	}
	return left
}

func (d *ioDeadline) resumed() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopped, d.resuming = false, false
}

// expiring reports whether there is no session, or it ends within the margin. The caller holds
// d.mu.
func (d *ioDeadline) expiring() bool {
	return d.at == 0 || time.Duration(d.at-elections.Boottime()) <= d.margin()
}

// expired reports whether I/O is stopped and there is no session under which it could resume.
func (d *ioDeadline) expired() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.stopped && d.expiring()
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
