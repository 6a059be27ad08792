package lease

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
)

// A lost session stops I/O even if the next one began before the loss was noticed. The guard stays
// armed with the new session's deadline.
func TestLostSessionStopsIO(t *testing.T) {
	m := &Membership{mgr: withoutVolumes(), TTL: 8 * time.Second}
	m.unguarded.Store(true)
	d := newIODeadline(m)
	until := func(left time.Duration) int64 { return elections.Boottime() + int64(left) }
	d.renewed(until(m.TTL))
	if again := d.step(t.Context()); d.stopped || again <= 0 {
		t.Fatalf("I/O is stopped: %v, again after %v", d.stopped, again)
	}
	d.renewed(0)
	d.sessionLost()
	d.renewed(until(m.TTL))
	if again := d.step(t.Context()); !d.stopped || again != 0 || d.expired() {
		t.Errorf("I/O is stopped: %v, again after %v, over: %v", d.stopped, again, d.expired())
	}
	d.renewed(until(m.TTL / 16)) // the session is about to expire
	if again := d.step(t.Context()); !d.stopped || again <= 0 || !d.expired() {
		t.Errorf("I/O is stopped: %v, again after %v, over: %v", d.stopped, again, d.expired())
	}
	m.tasks.Wait()
}

// mountedVolumes is the Failover of a node that unmounts its volumes when I/O stops.
type mountedVolumes struct {
	noVolumes
	mounts int
}

func (v *mountedVolumes) Mounts() int { return v.mounts }

func (v *mountedVolumes) StopIO(context.Context, time.Duration) bool {
	v.mounts = 0
	return true
}

func TestIsolatedNodeWithManyMountsStopsEarlier(t *testing.T) {
	for _, c := range []struct {
		mounts         int
		isolated, want bool
	}{{0, true, false}, {2, true, false}, {4, true, true}, {64, true, true}, {64, false, false}} {
		m := &Membership{mgr: withoutVolumes(), TTL: time.Hour}
		m.mgr.failover = &mountedVolumes{mounts: c.mounts}
		m.isolated.Store(c.isolated)
		m.unguarded.Store(true)
		d := newIODeadline(m)
		d.renewed(elections.Boottime() + int64(m.TTL/5))
		for step := range 2 { // the unmounts must not let I/O resume
			if d.step(t.Context()); d.stopped != c.want {
				t.Errorf("%+v, step %d: I/O is stopped: %t", c, step, d.stopped)
			}
		}
		m.tasks.Wait()
	}
}

// noVolumes is the Failover and Exports of a node without volumes.
type noVolumes struct {
	Failover
	Exports
}

func (noVolumes) StopIO(context.Context, time.Duration) bool { return true }
func (noVolumes) UpdateAccessStates()                        {}

func withoutVolumes() *Manager {
	mgr := NewManager(Deps{Node: "n1", Log: slog.New(slog.DiscardHandler)})
	mgr.Bind(nil, noVolumes{}, noVolumes{})
	return mgr
}
