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
	if again := d.step(t.Context()); !d.stopped || again != 0 || d.current().expired() {
		t.Errorf("I/O is stopped: %v, again after %v, over: %v", d.stopped, again, d.current().expired())
	}
	d.renewed(until(m.TTL / 16)) // the session is about to expire
	if again := d.step(t.Context()); !d.stopped || again <= 0 || !d.current().expired() {
		t.Errorf("I/O is stopped: %v, again after %v, over: %v", d.stopped, again, d.current().expired())
	}
	m.tasks.Wait()
}

// Neither a mount nor a new attachment may begin once the guard's deadline can be relaxed, and only the latest stop
// may relax it.
func TestExpiredSessionIsNotGuarded(t *testing.T) {
	m := &Membership{mgr: withoutVolumes(), TTL: time.Hour}
	m.unguarded.Store(true)
	d := newIODeadline(m)
	m.deadline = d
	for range 2 {
		d.renewed(elections.Boottime() + int64(m.TTL))
		if d.stopped && m.Guarded() {
			t.Fatal("a renewal alone counts as guarded, although a second expiry would not stop I/O again")
		}
		if d.step(t.Context()); !m.Guarded() {
			t.Fatal("a valid session is not guarded")
		}
		d.renewed(0)
		d.step(t.Context())
		if stop := d.stops; m.Guarded() || !d.expiredSince(stop) || d.expiredSince(stop-1) {
			t.Errorf("stop %d: guarded: %t, expired: %t, expired since the previous stop: %t",
				stop, m.Guarded(), d.expiredSince(stop), d.expiredSince(stop-1))
		}
	}
	m.tasks.Wait()
}

// noVolumes is the Failover and Exports of a node without volumes.
type noVolumes struct {
	Failover
	Exports
}

func (noVolumes) StopIO(context.Context, time.Duration) bool { return true }
func (noVolumes) ResumeIO(context.Context)                   {}
func (noVolumes) UpdateAccessStates()                        {}

func withoutVolumes() *Manager {
	mgr := NewManager(Deps{Node: "n1", Log: slog.New(slog.DiscardHandler)})
	mgr.Bind(nil, noVolumes{}, noVolumes{})
	return mgr
}
