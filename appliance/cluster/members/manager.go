package members

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/storage/wal"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
)

// Options configure Open.
type Options struct {
	Dir    string         // state directory, created if missing
	Node   string         // this node's name
	Config config.Cluster // no Endpoints: embedded
	Log    *slog.Logger

	// NodeAPI serves the requests on NodePort that this package does not handle itself. Each has a
	// verified client certificate; see Caller. It may be nil.
	NodeAPI http.Handler
	// Network connects the node to the others. If it is nil, cluster.address must be set and no
	// heartbeats are sent.
	Network Network
	// PeerAddresses returns the last known interface addresses of the other nodes, which still
	// answer a node whose cluster route they have removed. It may be nil.
	PeerAddresses func() []string
	// Features are this node's. A cluster that it joins knows them before its first session.
	Features []string
	// VoterTimeout is how long a voter may be silent before another node replaces it; 0 means
	// DefaultVoterTimeout.
	VoterTimeout time.Duration

	quota            int64         // of the database, bytes; 0 means quotaBytes
	electionTimeout  uint          // in ms; 0 means the profile's timeout
	backpressureSize int64         // 0 means backpressureSizeOn(Dir)
	backpressureTime time.Duration // 0 means backpressureTime
	nodeAPIHost      string        // listen address if the cluster assigns addresses; empty for all
}

// DefaultVoterTimeout is long enough for a node to restart.
const DefaultVoterTimeout = time.Minute

// Validate checks what Open needs and fills in defaults.
func (o *Options) Validate() error {
	if o.Dir == "" || o.Node == "" || o.Log == nil {
		return errors.New("cluster: Options need Dir, Node and Log")
	}
	if o.VoterTimeout == 0 {
		o.VoterTimeout = DefaultVoterTimeout
	}
	if o.quota == 0 {
		o.quota = quotaBytes
	}
	return nil
}

// Manager opens the database and takes this node into and out of a cluster. It is safe for
// concurrent use. Its exported fields stay valid across Init, Join and Leave.
type Manager struct {
	KV       *store.KV
	Engine   *Engine
	Registry *Registry
	Keyring  *Keyring

	node    string
	options Options
	log     *slog.Logger
	catalog *records.Catalog
	lock    *dirLock
	leaving atomic.Bool   // Leave is in progress
	refused atomic.Uint64 // connections to the node API

	changeMu sync.Mutex // serialises Init, Join, Leave and Close; guards this group
	closed   bool
	newPeers []NetworkPeer // for the next Network.Up

	mu         sync.Mutex    // guards this group
	evicted    chan struct{} // closed when this node learns of its eviction
	isEvicted  bool          // evicted is closed
	background *backgroundTasks

	closeOnce sync.Once
	closeErr  error
}

// newManager connects the parts without starting anything.
func newManager(ctx context.Context, o Options) *Manager {
	clients, keyring := etcd.NewClientSwitch(), &Keyring{}
	kv := &store.KV{Node: o.Node, Etcd: etcd.NewSwitchedClient(ctx, clients), Generation: clients.Generation}
	eng := &Engine{node: o.Node, options: o, log: o.Log, kv: kv, keyring: keyring, clients: clients}
	kv.SpaceCheck = eng.refuseGrowth
	return &Manager{
		KV: kv, Engine: eng, Registry: &Registry{kv: kv}, Keyring: keyring,
		node: o.Node, options: o, log: o.Log, catalog: records.NewCatalog(kv), evicted: make(chan struct{}),
	}
}

// Open starts the database, or reconnects to the node's cluster, and waits until it serves. It
// returns ErrDamaged for invalid files, ErrLocked if the state directory is in use,
// ErrUnavailable without a quorum or an answer from an external etcd, ErrEvicted if the cluster
// has evicted this node, and ErrNewerFormat for the database of a newer release.
func Open(ctx context.Context, o Options) (_ *Manager, err error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	mgr := newManager(ctx, o)
	defer func() {
		if err != nil {
			err = errors.Join(err, mgr.Close())
		}
	}()
	if mgr.lock, err = lockDir(o.Dir); err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	newSpaceReserve(&o).releaseForStart()
	if err := mgr.openUnlessEvicted(ctx); err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	return mgr, nil
}

// open starts the node alone or as a member, according to its state directory.
func (mgr *Manager) open(ctx context.Context) error {
	if restoreInterrupted(mgr.options.Dir) {
		return fmt.Errorf("%w: a restore into %s was interrupted; run `lunarctl cluster restore` again",
			store.ErrDamaged, mgr.options.Dir)
	}
	s, err := loadIdentity(mgr.options.Dir)
	if err != nil {
		return err
	}
	v, err := openVault(mgr.options.Dir, s)
	if err != nil {
		return err
	}
	if s != nil && s.membership().Node != mgr.node {
		return fmt.Errorf("this node joined its cluster as %q, and is called %q now; set node.name back, or leave and join again",
			s.membership().Node, mgr.node)
	}
	if err := mgr.Keyring.loadMarkSuffix(mgr.options.Dir); err != nil {
		return err
	}
	mgr.Keyring.vault.Store(v)
	if s == nil {
		mgr.networkDown()
		err = mgr.Engine.openAlone(ctx)
	} else {
		err = mgr.openInCluster(ctx, s)
	}
	if err != nil {
		return err
	}
	mgr.startBackground(ctx, s)
	starting, cancel := context.WithTimeout(ctx, etcd.StartTimeout)
	defer cancel()
	for { // a read that was lost in an election, or before the leader has dialled again, says nothing about this node
		err := mgr.Engine.Ping(starting)
		if err == nil {
			_, err = mgr.KV.StoredFormat(starting)
		}
		lost := errors.Is(err, rpctypes.ErrTimeout) || errors.Is(err, context.DeadlineExceeded)
		if !lost || starting.Err() != nil {
			return err
		}
	}
}

// Close stops the database and waits for it; later calls to the database fail. Close may be
// repeated, and works after a partial open.
func (mgr *Manager) Close() error {
	mgr.closeOnce.Do(func() { mgr.closeErr = mgr.close() })
	return mgr.closeErr
}

func (mgr *Manager) close() error {
	mgr.changeMu.Lock()
	defer mgr.changeMu.Unlock()
	mgr.closed = true
	mgr.stopBackground()
	mgr.Engine.clients.Close()
	err := errors.Join(mgr.halt(false), mgr.KV.Etcd.Close())
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	mgr.networkDown()
	if mgr.lock != nil {
		mgr.lock.release()
	}
	return err
}

// halt stops the background tasks and the database. Calls block until there is a client again. So
// do watches, unless another database is to follow: then they end. The caller holds changeMu.
func (mgr *Manager) halt(another bool) error {
	mgr.stopBackground()
	mgr.Engine.clients.Set(nil, another)
	m, remote := mgr.Engine.running()
	mgr.Engine.setRunning(nil, nil)
	mgr.Engine.suspended.Store(false)
	var err error
	if remote != nil {
		if e := remote.Close(); e != nil && !errors.Is(e, context.Canceled) {
			err = fmt.Errorf("cluster: close client: %w", e)
		}
	}
	if m != nil {
		err = errors.Join(err, m.Stop())
	}
	return err
}

// restart stops the database and opens it again according to the state directory.
func (mgr *Manager) restart(ctx context.Context, another bool) error {
	if err := mgr.halt(another); err != nil {
		mgr.log.Warn("the database did not stop cleanly", "err", err)
	}
	return mgr.open(ctx)
}

// openInCluster opens the database of a cluster member, through the local voter if there is one.
func (mgr *Manager) openInCluster(ctx context.Context, s *nodeIdentity) error {
	id := s.membership()
	mgr.Keyring.revoked.set(id.Revoked)
	if err := mgr.networkUp(ctx, s); err != nil {
		return err
	}
	hook := etcd.NewFatalHook()
	log := etcd.NewLogger(mgr.log, hook)
	if id.External {
		mgr.Keyring.identity.Store(s)
		remote, err := mgr.Engine.connectExternal(ctx, hook)
		if err != nil {
			return err
		}
		hook.Running.Store(true)
		mgr.Engine.setRunning(nil, remote)
		mgr.Engine.clients.Set(remote, false)
		return nil
	}
	remote, err := mgr.Engine.dialVoters(s, log)
	if err != nil {
		return err
	}
	mgr.Keyring.identity.Store(s)
	mgr.Engine.setRunning(nil, remote)
	if !id.Voter || !wal.Exist(mgr.Engine.walDir()) {
		hook.Running.Store(true)
		mgr.Engine.clients.Set(remote, false)
		mgr.Engine.recordNoVoter(s)
		return nil
	}
	if err := mgr.Engine.openVoter(ctx, s); err != nil {
		return mgr.Engine.suspendAtStart(err)
	}
	return nil
}
