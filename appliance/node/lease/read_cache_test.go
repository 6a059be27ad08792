package lease

import (
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
)

// newCachingMember returns the current membership of a node in a cluster, which has just renewed its session.
func newCachingMember() *Membership {
	m := &Membership{mgr: withoutVolumes(), Shared: true, TTL: 8 * time.Hour}
	m.unguarded.Store(true)
	m.deadline = newIODeadline(m)
	m.view.Store(&elections.View{})
	m.setMembers(nil)
	m.mgr.current.Store(m)
	m.deadline.renewed(elections.Boottime() + int64(m.TTL))
	return m
}

// Hits end with the lease, although no step of the deadline runs, as in a process that was stopped.
func TestHitsEndByEitherClock(t *testing.T) {
	d, now := newCachingMember().deadline, time.Now()
	const within, inMargin = 6 * time.Hour, 7*time.Hour + time.Minute
	for _, c := range []struct {
		name            string
		monotonic, wall time.Duration
		want            bool
	}{
		{"within the lease", within, within, true},
		{"after a stop", inMargin, inMargin, false},
		{"after a suspend", 0, inMargin, false},
		{"with the wall clock set back", inMargin, 0, false},
	} {
		if got := d.holdsAt(now.Add(c.monotonic), now.Add(c.wall).UnixNano()); got != c.want {
			t.Errorf("%s: the lease holds: %t", c.name, got)
		}
	}
}

// A new session does not revive what was cached under a lost one before the volumes have been paused.
func TestHitsEndWithTheSession(t *testing.T) {
	m := newCachingMember()
	d := m.deadline
	for _, step := range []struct {
		name string
		do   func()
		want bool
	}{
		{"a renewal", func() {}, true},
		{"the loss of the session", d.sessionLost, false},
		{"a new session", func() { d.renewed(elections.Boottime() + int64(m.TTL)) }, false},
		{"the stop of I/O", func() { d.beginStep(elections.Boottime) }, false},
		{"the drain", d.resumed, true},
		{"an interrupted resume", d.postponeResume, false},
	} {
		step.do()
		if got := m.mgr.MayServeCached(); got != step.want {
			t.Errorf("after %s, hits are allowed: %t", step.name, got)
		}
	}
}

func TestOlderMemberStopsHits(t *testing.T) {
	m := newCachingMember()
	expect := func(when string, want bool) {
		t.Helper()
		if m.AllHaveReadCache() != want || m.mgr.MayServeCached() != want {
			t.Errorf("%s: all have the feature: %t; hits: %t", when, m.AllHaveReadCache(), m.mgr.MayServeCached())
		}
	}
	m.setMembers([]records.Member{{Name: "n2", Features: api.Features()}, {Name: "w", Role: config.RoleWitness}})
	expect("beside an older witness", true)
	m.SetView(&elections.View{Nodes: map[string]elections.Presence{"n2": {}}})
	expect("after a downgrade", false)
	m.setMembers([]records.Member{{Name: "n2"}})
	m.SetView(&elections.View{})
	expect("while the older node is down", false)
	m.SetView(&elections.View{Nodes: map[string]elections.Presence{"n2": {Features: api.Features()}}})
	expect("after its upgrade", true)
}
