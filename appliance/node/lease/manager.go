package lease

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/node/fence/guard"
	"lunar/datapath/wire"
	"lunar/datapath/wire/mux"
	"lunar/datapath/wire/nbd"
	"lunar/netft"
)

// Networks follows the members, and knows this node's portals and heartbeats.
type Networks interface {
	PortalAddresses() []string
	WildcardPorts() []uint16
	Refresh(ctx context.Context, m *Membership)
	Running() *netft.Fabric
}

// Exports passes changes of the cluster on to initiators.
type Exports interface {
	UpdateAccessStates()
	UpdatePeerPortals()
}

// Failover stops and resumes the I/O of this node's volumes, and finds their coordinators.
type Failover interface {
	AllDetached() bool
	HandOverAll(ctx context.Context, reason string)
	Lookup(volumeID string, epoch uint64) (wire.Backend, error)
	MayQueueIO() bool
	MountedByAnother(incarnation uint64) error
	MountsMayWrite() bool
	OpenNBDExport(ctx context.Context, name string, peer nbd.Peer) (nbd.Export, error)
	RegisterWithGuard() error
	ResumeIO(ctx context.Context)
	StopAllTerms(reason string)
	StopIO(ctx context.Context, limit time.Duration) (all bool)
	SuspendIO(ctx context.Context, limit time.Duration) error
}

// PortalGroup is the iSCSI server, whose portal group tag is the node's number.
type PortalGroup interface {
	SetGroup(group uint16)
}

// Deps holds the arguments of NewManager.
type Deps struct {
	Node         string // this node's name
	Log          *slog.Logger
	DB           *cluster.DB
	Front        PortalGroup
	Lease        time.Duration // of this node's session
	Storage      config.Storage
	InFlight     time.Duration // time limit of a write in flight, for fencing by lease
	GuardOptions guard.Options
	Network      config.Network
	Redirected   mux.ServerOptions
}

// Manager holds this node's current Membership. It lives as long as the daemon.
type Manager struct {
	deps Deps

	heartbeatPeriod time.Duration

	// Set by Bind.
	networks Networks
	exports  Exports
	failover Failover

	onReturn, afterDrain func(context.Context) error // may be nil

	current     atomic.Pointer[Membership]
	incarnation atomic.Uint64

	earlierRetired atomic.Bool // see RetireEarlier

	legs guardedLegs
}

// NewManager returns a Manager without a membership. Call Bind, then Open.
func NewManager(d Deps) *Manager {
	period, _ := d.Network.Heartbeats()
	return &Manager{
		deps:            d,
		heartbeatPeriod: period,
	}
}

// Bind connects the parts that are built on the Manager. It is called once, before Open.
func (mgr *Manager) Bind(networks Networks, exports Exports, failover Failover) {
	mgr.networks, mgr.exports, mgr.failover = networks, exports, failover
}

// Current returns the membership, or nil before the first Open. Init, join and leave replace it.
func (mgr *Manager) Current() *Membership { return mgr.current.Load() }

// Incarnation returns the incarnation of the session, or of the last session while there is none.
func (mgr *Manager) Incarnation() uint64 { return mgr.incarnation.Load() }

// RetireEarlier makes the next Open declare that no earlier incarnation of this node has a mount or I/O in flight.
func (mgr *Manager) RetireEarlier() { mgr.earlierRetired.Store(true) }

// Open creates a Membership, starts its session and makes it the current one. Volumes can be
// brought on line afterwards.
func (mgr *Manager) Open(ctx context.Context) (_ *Membership, err error) {
	m := &Membership{
		mgr: mgr, Shared: mgr.deps.DB.InCluster() != "", TTL: standaloneTTL,
		ready: make(chan struct{}), guardReplaced: make(chan struct{}, 1), newIncarnation: make(chan struct{}, 1),
	}
	m.deadline = newIODeadline(m)
	m.view.Store(&elections.View{})
	m.members.Store(&[]records.Member{})
	ctx, cancel := context.WithTimeout(ctx, JoinLimit)
	defer cancel()
	defer func() {
		if err != nil {
			err = errors.Join(err, m.Close(context.WithoutCancel(ctx)))
		}
	}()
	if m.Shared {
		m.TTL = mgr.deps.Lease
		if err := m.openShared(ctx); err != nil {
			return m, err
		}
	}
	mgr.current.Store(m) // the session's callbacks need it
	m.Session, err = mgr.deps.DB.StartSession(ctx, elections.SessionOptions{
		Address: mgr.deps.DB.Address(), Portals: mgr.networks.PortalAddresses(), TTL: m.TTL, Log: mgr.deps.Log,
		Features: api.Features(), EarlierRetired: mgr.earlierRetired.Swap(false),
		Unshared:    !m.Shared && !mgr.deps.DB.External(),
		Established: m.established, Renewed: m.deadline.renewed, Lost: m.sessionLost, AwaitDrained: m.awaitDisarmed,
		WildcardPorts: mgr.networks.WildcardPorts(),
	})
	if err != nil {
		return m, err
	}
	m.Elections = mgr.deps.DB.Coordinators(m.Session)
	close(m.ready)
	return m, nil
}

// AnnounceStop notifies the other nodes that this one is shutting down.
func (mgr *Manager) AnnounceStop() {
	if m := mgr.Current(); m != nil && m.Session != nil {
		m.Session.SetStopping()
	}
}

// Elections returns the coordinator elections. It waits while the membership is being opened.
func (mgr *Manager) Elections(ctx context.Context) (*elections.Coordinators, error) {
	if m := mgr.Current(); m != nil {
		select {
		case <-m.ready:
			return m.Elections, nil
		case <-ctx.Done():
		}
	}
	return nil, api.Errorf(api.Unavailable, "this node's cluster membership is changing").
		WithHint("try again; if the error persists, restart lunard")
}

// CheckReady returns an error unless the current membership has its session and elections.
func (mgr *Manager) CheckReady() error {
	select {
	case <-mgr.Current().ready:
		return nil
	default:
		return api.Errorf(api.Unavailable, "this node is not currently active in the cluster").
			WithHint("restart lunard")
	}
}

// ForgetPath withdraws this node from the elections of a volume.
func (mgr *Manager) ForgetPath(volumeID string) {
	if m := mgr.Current(); m != nil && m.Session != nil {
		m.Session.ForgetPath(volumeID)
	}
}

// ReportFenced handles a LUN that refuses this node's writes by starting a new incarnation. The
// node was fenced, or one of its paths has come back without its key.
func (mgr *Manager) ReportFenced(volumeID string, cause error) {
	mgr.deps.Log.Error("the LUN refuses this node's writes", "volume", volumeID, "error", cause)
	mgr.EndIncarnation("a LUN refuses this node's writes: it was fenced")
}

// EndIncarnation gives up this node's session and starts another. The guard kills lunard unless all I/O of the old
// session ends in time.
func (mgr *Manager) EndIncarnation(reason string) {
	if m := mgr.Current(); m != nil && m.Session != nil {
		m.Session.Renew(reason)
	}
}
