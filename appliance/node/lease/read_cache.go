package lease

import (
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
)

// A hit of the read cache needs no disk, so no fencing can stop it. Neither can ioDeadline's timer or the guard: after
// a stop of the process, a lane may run before them. Each hit therefore compares the clock with the lease itself.

// MayServeCached reports whether this node may serve a read from its cache at this moment. It makes no system call.
//
// It is false while a member lacks the read cache, because such a node takes a volume over as soon as a fence agent has
// succeeded, even if its victim's lease still lasts.
func (mgr *Manager) MayServeCached() bool {
	m := mgr.Current()
	if m == nil || !m.Shared {
		return m != nil
	}
	now := time.Now()
	return m.AllHaveReadCache() && m.deadline.holdsAt(now, now.UnixNano())
}

// AllHaveReadCache reports whether all other members have api.FeatureReadCache. It does not block.
func (m *Membership) AllHaveReadCache() bool { return m.allHaveReadCache.Load() }

// updateReadCacheFeature follows each change of the members or the view.
func (m *Membership) updateReadCacheFeature() {
	m.featureMu.Lock()
	defer m.featureMu.Unlock()
	all := true
	for member := range m.EachOther {
		all = all && slices.Contains(m.FeaturesOf(&member), api.FeatureReadCache)
	}
	m.allHaveReadCache.Store(all)
}

// publish shows the state to holdsAt. The caller holds d.mu.
func (d *ioDeadline) publish() {
	now := time.Now() // first, so that a stop between the two readings shortens the result
	f := d.facts(elections.Boottime())
	if f.expiring() || f.lost || f.stopped {
		d.until.Store(nil)
		return
	}
	d.until.Store(new(now.Add(f.left())))
}

// holdsAt reports whether I/O may run at these readings of the clocks. CLOCK_BOOTTIME would cost a system call. The
// monotonic clock misses a suspend, and the wall clock can be set back, so both must be before the deadline.
func (d *ioDeadline) holdsAt(monotonic time.Time, wall int64) bool {
	until := d.until.Load()
	return until != nil && monotonic.Before(*until) && wall < until.UnixNano()
}
