package lease

import (
	"context"
	"time"
)

// The guard's deadline belongs to one incarnation of the node's session. It is extended for the
// next incarnation only when no I/O of earlier ones can reach a LUN. Other nodes assume that an
// incarnation has stopped writing once its deadline has passed, and an early extension would leave
// nothing to stop its hung I/O.

// beginDrain records the loss of a session. The guard's deadline is frozen until finishDrain.
func (m *Membership) beginDrain() {
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	m.draining = m.Shared
	m.mustRejoin.Store(m.Shared && m.mgr.afterDrain != nil)
}

// setGuardIncarnation passes a new incarnation to the guard. During a drain it leaves that to
// finishDrain.
func (m *Membership) setGuardIncarnation(incarnation uint64) {
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	if m.draining {
		return
	}
	m.guardedIncarnation = truncateIncarnation(incarnation)
	if g := m.guard.Load(); g != nil {
		g.SetIncarnation(m.guardedIncarnation)
	}
}

// OnReturn sets what must succeed before I/O resumes after a lost session. It is called before Open.
func (mgr *Manager) OnReturn(catchUp func(context.Context) error) { mgr.onReturn = catchUp }

// catchUp reports whether the node has learned what others decided without it while it was absent.
func (m *Membership) catchUp(ctx context.Context) bool {
	if m.mgr.onReturn == nil || !m.Draining() {
		return true
	}
	err := m.mgr.onReturn(ctx)
	if err != nil {
		m.mgr.deps.Log.Warn("I/O remains suspended until this node has read the changes that it missed", "error", err)
	}
	return err == nil
}

// AfterDrain is like OnReturn, for work that may take longer than a lease. It runs when the guard follows the new
// session again; before that, the guard would kill the node meanwhile.
func (mgr *Manager) AfterDrain(rejoin func(context.Context) error) { mgr.afterDrain = rejoin }

// rejoin runs the function of AfterDrain. mustRejoin stays set unless it succeeds.
func (m *Membership) rejoin(ctx context.Context) {
	m.mustRejoin.Store(false) // first, so that a loss meanwhile counts
	if err := m.mgr.afterDrain(ctx); err != nil {
		m.mustRejoin.Store(true)
		m.mgr.deps.Log.Warn("I/O remains suspended until this node has applied the changes that it missed",
			"error", err)
	}
}

// finishDrain moves the guard to the current session if all I/O is suspended and no mount of an
// earlier incarnation remains, and tells the other nodes that they need not fence the earlier incarnations. It then
// calls resumed, before any other call can reach the guard, and returns true.
// The caller retries until it succeeds or the guard stops the node.
func (m *Membership) finishDrain(ctx context.Context, resumed func()) bool {
	if !m.Draining() {
		resumed()
		return true
	}
	drainedFor := m.sessionIncarnation() // a volume may come online under this one after SuspendIO has passed it
	if err := m.mgr.failover.SuspendIO(ctx, m.deadline.margin()); err != nil {
		m.mgr.deps.Log.Debug("the next session waits for what the one before has under way", "error", err)
		return false
	}
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	incarnation, at := m.Session.Incarnation(), m.Session.Deadline()
	if incarnation == 0 || incarnation != drainedFor || at == 0 || m.mgr.failover.MountedByAnother(incarnation) != nil {
		return false
	}
	m.draining, m.guardedIncarnation = false, truncateIncarnation(incarnation)
	// The session gives its first deadline before it calls established, and the LUNs need the new key.
	m.mgr.incarnation.Store(incarnation)
	m.Session.RetireBefore(drainedFor)
	if g := m.guard.Load(); g != nil && !m.unguarded.Load() {
		g.SetIncarnation(m.guardedIncarnation)
		if err := g.Renew(time.Duration(at)); err != nil {
			m.mgr.deps.Log.Error("cannot send the session deadline to the guard process", "error", err)
		}
	}
	resumed()
	return true
}

// Draining reports whether I/O or a mount of a lost session may still be there.
func (m *Membership) Draining() bool {
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	return m.draining
}

// sessionIncarnation returns the incarnation of the session, or 0 if there is none.
func (m *Membership) sessionIncarnation() uint64 {
	if m.Session == nil {
		return 0
	}
	return m.Session.Incarnation()
}
