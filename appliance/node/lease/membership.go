package lease

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/node/fence/guard"
	"lunar/datapath/wire"
	"lunar/datapath/wire/mux"
	"lunar/datapath/wire/nbd"
	"lunar/internal/clock"
)

// standaloneTTL is the session's TTL on a node in no cluster. Such a node shares no LUN, so the TTL
// is long enough that a slow database disk ends no term.
const standaloneTTL = elections.MaxTTL

// Membership holds this node's session, the coordinator elections, the servers for other nodes, and
// the guard. It lives from Manager.Open to Close. Init, join and leave open a new one.
type Membership struct {
	mgr       *Manager
	Session   *elections.Session
	Elections *elections.Coordinators
	Shared    bool // the node is in a cluster, possibly as its only member
	TTL       time.Duration

	ready chan struct{} // closed when Session and Elections are set

	newIncarnation chan struct{} // see NewIncarnation

	guard              atomic.Pointer[guard.Guard] // nil unless Shared
	servingGuard       atomic.Pointer[guard.Guard] // knows all devices, so may answer other nodes
	guardReplaced      chan struct{}               // wakes refreshCredentials
	unguarded          atomic.Bool                 // the guard was released
	guardMu            sync.Mutex                  // held to renew, disarm, replace or release it
	guardedIncarnation uint64                      // last passed to the guard; under guardMu
	draining           bool                        // see Draining; under guardMu
	mustRejoin         atomic.Bool                 // a session was lost since the last rejoin began
	layoutServer       *wire.Server
	nbdServer          *nbd.Server
	muxServer          *mux.Server
	hasServers         atomic.Bool // the three servers are set

	isolated atomic.Bool // see watchIsolation
	suspects sync.Map    // the incarnations whose eviction is under way
	leaderMu sync.Mutex  // held while the leader of the database is replaced

	allHaveReadCache atomic.Bool
	featureMu        sync.Mutex // held while that is updated

	view     atomic.Pointer[elections.View]
	members  atomic.Pointer[[]records.Member]
	deadline *ioDeadline
	stop     context.CancelFunc
	tasks    sync.WaitGroup
}

// openShared loads the members, and starts the guard and the servers for other nodes.
func (m *Membership) openShared(ctx context.Context) (err error) {
	members, err := m.mgr.deps.DB.Members(ctx)
	if err != nil {
		return err
	}
	m.setMembers(members)
	m.mgr.networks.Refresh(ctx, m)
	if err := m.startGuard(ctx); err != nil {
		return fmt.Errorf("guard process: %w", err)
	}
	m.servingGuard.Store(m.guard.Load())
	m.mgr.deps.Front.SetGroup(m.mgr.deps.DB.Number())
	return m.serve(ctx)
}

// Start starts the membership's own tasks. It returns the context for further ones (see Go), which
// ends at Close or when this node is evicted.
func (m *Membership) Start(ctx context.Context) context.Context {
	ctx, m.stop = context.WithCancel(context.WithoutCancel(ctx))
	m.Go(func() { m.deadline.run(ctx) })
	if m.Shared {
		m.Go(func() { m.awaitEviction(ctx) })
		m.Go(func() { m.refreshCredentials(ctx) })
		m.Go(func() { m.superviseGuard(ctx) })
		m.Go(func() { m.watchIsolation(ctx) })
		m.Go(func() { m.keepOldNodesOut(ctx) })
		m.Go(func() {
			m.Repeat(ctx, "members", func() error {
				return m.mgr.deps.DB.WatchMembers(ctx, func(members []records.Member) error { return m.membersChanged(ctx, members) })
			})
		})
	}
	return ctx
}

// watchPause is the delay before a watch of the database is restarted.
const watchPause = 200 * time.Millisecond

// Repeat calls do, a watch of the database, again whenever it returns, until ctx ends.
func (m *Membership) Repeat(ctx context.Context, what string, do func() error) {
	for ctx.Err() == nil {
		if err := do(); err != nil && ctx.Err() == nil {
			m.mgr.deps.Log.Warn("a watch failed; restarting it", "what", what, "error", err)
		}
		_ = clock.Sleep(ctx, watchPause)
	}
}

// membersChanged applies a new list of members.
func (m *Membership) membersChanged(ctx context.Context, members []records.Member) error {
	m.setMembers(members)
	m.mgr.networks.Refresh(ctx, m)
	m.mgr.exports.UpdatePeerPortals()
	return nil
}

// established is the session's callback for a new incarnation. Suspended I/O then resumes with new
// layouts.
func (m *Membership) established(incarnation uint64) {
	m.mgr.deps.Log.Info("this node is present in the cluster", "incarnation", incarnation)
	m.setGuardIncarnation(incarnation)
	m.mgr.incarnation.Store(incarnation)
	select {
	case m.newIncarnation <- struct{}{}:
	default:
	}
}

// NewIncarnation returns a channel that wakes its only reader after Manager.Incarnation has changed.
func (m *Membership) NewIncarnation() <-chan struct{} { return m.newIncarnation }

func (m *Membership) sessionLost(incarnation uint64, reason error) {
	m.mgr.deps.Log.Error("this node is no longer present in the cluster", "incarnation", incarnation, "reason", reason)
	m.beginDrain()
	m.deadline.sessionLost()
}

// Close ends the membership. The caller has handed the volumes over, so the guard is released
// first: it must not act on a deadline that passes only because the other nodes have stopped too.
func (m *Membership) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, ServeLimit)
	defer cancel()
	release := m.releaseGuard
	if m.Shared && m.mgr.failover.MayQueueIO() { // the guard fails the queue once lunard has ended
		release = func() error {
			return errors.New(
				"multipath may still queue I/O of a volume, so the guard keeps running")
		}
	}
	_ = release() // refused while mounts remain; the last call returns the error
	if m.stop != nil {
		m.stop()
	}
	errs := []error{m.stopServing(ctx)}
	m.tasks.Wait()
	refused := release() // before the session ends, or other nodes would have it kill lunard
	switch {
	case m.Session == nil:
	case refused == nil && m.mgr.failover.AllDetached():
		m.Session.Leave()
	default:
		m.Session.Close()
	}
	return errors.Join(append(errs, release())...)
}

// Others returns the other members, except witnesses.
func (m *Membership) Others() []records.Member { return slices.Collect(m.EachOther) }

// EachOther iterates over Others without allocating.
func (m *Membership) EachOther(yield func(records.Member) bool) {
	for _, o := range m.Members() {
		if o.Name != m.mgr.deps.Node && o.Role != config.RoleWitness && !yield(o) {
			return
		}
	}
}

// JoinLimit bounds the start of a session.
const JoinLimit = 30 * time.Second

// ServeLimit bounds the wait for the calls of other nodes to end.
const ServeLimit = 10 * time.Second

// Go runs a task that Close waits for.
func (m *Membership) Go(task func()) { m.tasks.Go(task) }

// Ready returns a channel that is closed when Session and Elections are set.
func (m *Membership) Ready() <-chan struct{} { return m.ready }

// View returns the last known state of the elections.
func (m *Membership) View() *elections.View { return m.view.Load() }

// SetView stores a new state of the elections.
func (m *Membership) SetView(v *elections.View) {
	m.view.Store(v)
	m.updateReadCacheFeature()
}

func (m *Membership) setMembers(members []records.Member) {
	m.members.Store(&members)
	m.updateReadCacheFeature()
}

// FeaturesOf prefers a member's session to its record, which is out of date after the node went back a release.
func (m *Membership) FeaturesOf(member *records.Member) []string {
	if session, present := m.View().Nodes[member.Name]; present {
		return session.Features
	}
	return member.Features
}

// Members returns the last known members. The caller must not change the slice.
func (m *Membership) Members() []records.Member { return *m.members.Load() }

// Isolated reports whether the heartbeats show that this node is cut off from the others.
func (m *Membership) Isolated() bool { return m.isolated.Load() }
