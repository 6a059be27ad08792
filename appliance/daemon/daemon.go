package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
	"lunar/appliance/control/server"
	"lunar/appliance/control/web/webconsole"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/networks"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/clusterfs"
	"lunar/appliance/service/hostpaths"
	"lunar/appliance/service/stats"
	"lunar/datapath/device"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
	"lunar/datapath/wire/mux"
	"lunar/internal/memory"
	"lunar/iscsi"
	"lunar/netft"
)

// Time limits of the phases of a stop. A second signal ends the waits for clients and other nodes
// at once. The phases that protect data then still get quickStopLimit.
const (
	quickStopLimit = 5 * time.Second
	logoutLimit    = 20 * time.Second // for initiators to log out and commands to finish
	unmountLimit   = 40 * time.Second // to flush and unmount the volumes
	drainLimit     = 10 * time.Second // for the engine to drain
	apiLimit       = 5 * time.Second  // for running API calls to finish
	peerStopLimit  = 30 * time.Second // for other stopping nodes that need this one's vote
	// clusterStopLimit bounds a stop together with that wait when the whole cluster stops. It is below TimeoutStopSec.
	clusterStopLimit = 110 * time.Second
)

// Daemon is a running lunard.
type Daemon struct {
	config config.Config
	log    *slog.Logger
	notify systemdNotifier

	db           *cluster.DB
	engine       *uring.Engine
	readCache    *readcache.Store // nil without one
	front        *iscsi.Server
	hostHistory  *hostpaths.History
	fabric       *networks.Fabric
	tracing      *stats.Tracing // nil until the engine is opened
	counters     events.Counters
	events       *events.Recorder
	webSetup     *webconsole.Setup
	shutdown     *operation.Shutdown
	stopper      *selfStopper
	peerHandler  *peers.Handler
	parts        *nodeParts           // nil until the sockets are open
	namespace    *clusterfs.Namespace // nil if not mounted
	listeners    *listenerSet
	api, metrics *http.Server
	stopWeb      context.CancelFunc     // nil until the console is started
	statusText   atomic.Pointer[string] // last sent to systemd
	stopTasks    context.CancelFunc
	tasks        sync.WaitGroup // the API's servers, the watchdog, the retries
}

// Open starts every part and restores what was exported. On failure nothing is left behind.
func Open(ctx context.Context, c config.Config, log *slog.Logger) (*Daemon, error) {
	return openUntil(ctx, c, log, nil)
}

// openUntil is Open that returns errStopped if stop is closed while it waits for the database.
func openUntil(ctx context.Context, c config.Config, log *slog.Logger, stop <-chan struct{}) (_ *Daemon, err error) {
	if bad := c.Validate(); bad != nil {
		return nil, bad
	}
	d := &Daemon{config: c, log: log, notify: systemdNotifier{log}, shutdown: operation.NewShutdown(), stopper: newSelfStopper()}
	d.peerHandler = peers.NewHandler(c.Node.Name, log)
	// A busy ring holds a P. The heartbeats need their Ps already while the database starts.
	runtime.GOMAXPROCS(max(runtime.GOMAXPROCS(0), runtime.NumCPU()+d.ringCount()+netft.SparePs))
	start := &databaseWait{d: d, stop: stop, done: make(chan struct{})}
	defer func() {
		start.finish(ctx, err)
		if err != nil {
			err = errors.Join(err, d.Close(ctx))
		}
	}()
	for _, part := range []struct {
		name string
		open func(context.Context) error
	}{
		{"cluster database", start.openDatabase}, {"database format", d.migrateDatabase},
		{"io_uring engine", d.openEngine}, {"iSCSI server", d.openFront},
		{"sockets", d.openSockets}, {"browser setup", d.openWebSetup},
		{"cluster", d.openMembership}, {"exports", d.openExports}, {"control API", d.openAPI},
	} {
		d.notify.status("Starting: %s", part.name)
		if err := part.open(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", part.name, err)
		}
	}
	return d, nil
}

func (d *Daemon) openDatabase(ctx context.Context) (err error) {
	d.fabric = networks.NewFabric(&d.config, d.log)
	d.db, err = cluster.Open(ctx, members.Options{
		Dir: d.config.StateDir, Node: d.config.Node.Name, Config: d.config.Cluster, Log: d.log, NodeAPI: d.peerHandler, Network: d.fabric,
		PeerAddresses: d.fabric.PeerAddresses, Features: api.Features(),
	})
	return explainFailedOpen(err, func() string { return d.fabric.AddressChange(ctx) })
}

// explainFailedOpen adds advice to an error of cluster.Open. The usual cause comes first, and the
// command that cannot be undone last.
func explainFailedOpen(err error, addressChange func() string) error {
	unavailable := errors.Is(err, store.ErrUnavailable)
	if !unavailable && !errors.Is(err, members.ErrAddress) {
		return err
	}
	if unavailable {
		err = fmt.Errorf("%w; this node waits for the other nodes and retries automatically, because systemd "+
			"restarts lunard: no action is needed once a majority of the voters are up and can reach each "+
			"other (quorum)", err)
	}
	if change := addressChange(); change != "" {
		err = fmt.Errorf("%w; %s", err, change)
	}
	if unavailable {
		err = fmt.Errorf("%w; only if the cluster has evicted this node, `lunarctl cluster leave --force` makes "+
			"it a standalone node", err)
	}
	return err
}

// ringCount returns the configured number of rings, or half of the CPUs: the kernel needs the other half.
func (d *Daemon) ringCount() int {
	return cmp.Or(d.config.Engine.Rings, min((runtime.NumCPU()+1)/2, uring.MaxRings))
}

func (d *Daemon) openEngine(context.Context) (err error) {
	e := d.config.Engine
	o := uring.Options{
		Blocks: device.IsMirrorFront,
		Rings:  d.ringCount(), InFlight: e.InFlight, Queue: e.Queue,
		Deadline: time.Duration(e.Deadline), Sockets: min(d.config.ISCSI.MaxConnections+mux.MaxConnections, uring.MaxSockets), Log: d.log,
	}
	o.PoolBytes = int64(e.PoolMiB(o.Rings, memory.Total())) << 20
	o.Priority = currentSchedulingRoom(o.Rings).lanePriority(e.Priority)
	d.log.Debug("I/O threads", "rings", o.Rings, "priority_steps", o.Priority)
	d.tracing = stats.NewTracing(d.config.Trace, o.Rings, d.post)
	o.Clock = d.tracing.RingClock
	d.readCache = newReadCache(&e, o.Rings, memory.Total(), d.log)
	d.engine, err = uring.Open(o) //nolint:contextcheck // an engine outlives the call that opens it
	return err
}

// newReadCache returns the cache for a node with total bytes of memory, or nil. It logs if memory is short.
func newReadCache(e *config.Engine, rings int, total uint64, log *slog.Logger) *readcache.Store {
	size := e.CacheMiB(rings, total)
	switch {
	case size < e.ReadCacheMiB:
		log.Warn("engine.read_cache_mib is reduced to leave memory for buffers, layouts and jobs",
			"configured_mib", e.ReadCacheMiB, "limit_mib", size, "memory_mib", total>>20)
	case size == 0 && e.ReadCacheMiB == 0:
		log.Info("the node has too little memory for a read cache", "memory_mib", total>>20)
	}
	return readcache.New(int64(size)<<20, log)
}

func (d *Daemon) openFront(context.Context) (err error) {
	d.events = events.NewRecorder(events.Deps{Log: d.log, DB: d.db, Counters: &d.counters})
	d.hostHistory = hostpaths.NewHistory(d.log, d.config.StateDir, hostPathGrace)
	notices := export.LoginNotices(d.log, d.events.RecordAsync) //nolint:contextcheck // its events come when initiators do
	notices.Ended = d.hostHistory.SessionEnded
	d.front, err = iscsi.New(iscsi.Options{
		Lanes: lanes(d.engine), Buffers: d.engine.Pool(), MaxConnections: d.config.ISCSI.MaxConnections,
		MaxPending: d.config.ISCSI.MaxPending, Log: d.log, Clock: d.tracing.FrontClock,
		Notices: notices, LendBytes: config.ZeroCopyMiB(d.engine.Rings(), memory.Total()) << 20,
		LaneBuffers: func(lane int) iscsi.Buffers { return d.engine.Ring(lane).Buffers() },
	})
	return err
}

// openSockets opens all listeners early, so that a client that connects while volumes are being
// mounted waits instead of being refused.
func (d *Daemon) openSockets(context.Context) (err error) {
	if d.listeners, err = d.listen(); err == nil {
		d.tracing.OpenKernel(d.config.Trace, d.listeners.portals)
	}
	return err
}

// openAPI serves the control API, the metrics and the console. It runs last, because answers would
// be wrong before everything is restored.
func (d *Daemon) openAPI(ctx context.Context) error {
	o := d.parts.backends()
	o.Version, o.Log = api.BuildVersion(), d.log
	o.Version.Node, o.Version.Features = d.config.Node.Name, api.Features()
	o.Problems = d.problemSources()
	o.BackupRoot = d.config.Web.BackupRoot
	s, err := server.New(o) //nolint:contextcheck // handlers use the context of their request
	if err != nil {
		return err
	}
	d.api = d.serve(d.listeners.api, s.Handler())
	if d.listeners.metrics != nil {
		d.metrics = d.serve(d.listeners.metrics, s.Metrics())
	}
	d.parts.console.SetRoutes(s.Routes()) //nolint:contextcheck // as for server.New
	d.parts.remote.Start(ctx, s.Handler())
	d.startAlerts(ctx, s.Health())
	ctx, d.stopWeb = context.WithCancel(context.WithoutCancel(ctx))
	d.tasks.Go(func() { d.parts.console.Serve(ctx, s.Handler()) })
	return nil
}

// serve runs an HTTP server as one of the daemon's tasks.
func (d *Daemon) serve(l net.Listener, h http.Handler) *http.Server {
	s := &http.Server{
		Handler: h, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: slog.NewLogLogger(d.log.Handler(), slog.LevelDebug), ConnContext: authorOfConn,
	}
	d.tasks.Go(func() {
		if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			d.log.Error("HTTP server failed", "address", l.Addr(), "error", err)
		}
	})
	return s
}

// openMembership builds the parts and opens the node's membership, which a standalone node has too.
func (d *Daemon) openMembership(ctx context.Context) error {
	d.parts = d.newParts() //nolint:contextcheck // the parts live until the daemon stops
	p := d.parts
	d.peerHandler.Serve(p.peerRoutes(), p.membership)
	limited, cancel := context.WithTimeout(ctx, lease.JoinLimit)
	defer cancel()
	retired, err := p.attacher.AwaitPreviousProcess(limited)
	if err != nil {
		return err
	}
	if retired {
		p.membership.RetireEarlier()
	}
	m, err := p.membership.Open(ctx)
	if err != nil {
		return err
	}
	d.startMembershipTasks(ctx, m)
	return nil
}

// openExports restores volumes and targets, and then lets initiators in: they never see a target
// without its LUNs because of a restart. A LUN whose volume is not up yet is there, and not ready.
// Logins and the file view also wait until the other sites of replicas have been asked about a takeover.
func (d *Daemon) openExports(ctx context.Context) error {
	if err := d.parts.reconciler.Restore(ctx); err != nil {
		return err
	}
	if err := d.parts.replicas.RefreshAccess(ctx); err != nil {
		return err
	}
	d.parts.exports.ApplySiteRulesAtStart()
	d.startTasks(ctx)
	d.parts.replicas.AwaitStandbys(ctx)
	d.openNamespace()
	for i, l := range d.listeners.portals {
		if err := d.front.AddPortal(iscsi.Portal{Listener: l, Advertise: d.config.ISCSI.Advertised(i)}); err != nil {
			return err
		}
	}
	return nil
}

// Portals returns the addresses on which initiators connect.
func (d *Daemon) Portals() []net.Addr { return d.front.Portals() }

// Ready reports to systemd and the log that the node serves.
func (d *Daemon) Ready() {
	d.reportStatus()
	d.notify.send(systemd.SdNotifyReady)
}

// Close stops everything in order: initiators first, then volumes, then the engine and the
// database. Each phase has a time limit, which is shortened once ctx has ended.
func (d *Daemon) Close(ctx context.Context) error {
	began := time.Now()
	d.notify.send(systemd.SdNotifyStopping)
	d.notify.status("Stopping: initiators log out, then the volumes are handed over")
	d.shutdown.Begin()
	if d.stopTasks != nil {
		d.stopTasks()
	}
	if d.parts != nil {
		d.parts.membership.AnnounceStop()
		d.parts.backups.EndMappings()
	}
	errs := []error{d.closeFront(ctx)}
	d.shutdown.CloseIO() // the namespace waits for its I/O, which an array pause would hold
	errs = append(errs, d.closeNamespace(ctx), d.closeAPI(ctx), d.closeVolumes(ctx))
	flushed := d.flushEvents(ctx) // other stopping nodes keep the quorum only for a member
	errs = append(errs, d.closeMembership(ctx))
	if d.parts != nil {
		d.parts.exports.Close() // pending resets and saves respond on the engine's lanes
	}
	errs = append(errs, d.closeEngine(ctx), d.tracing.Close())
	d.tasks.Wait()
	if flushed {
		d.flushEvents(ctx)
	}
	d.awaitOthers(ctx, began)
	if d.db != nil {
		errs = append(errs, d.db.Close())
	}
	return errors.Join(errs...)
}

func (d *Daemon) closeFront(ctx context.Context) error {
	if d.front == nil {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, logoutLimit)
	defer cancel()
	err := d.front.Close(limited)
	if ctx.Err() != nil && err != nil {
		d.log.Warn("initiators were cut off", "error", err)
		return nil
	}
	return err
}

func (d *Daemon) closeAPI(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, apiLimit)
	defer cancel()
	if d.parts != nil {
		d.parts.transfers.Stop()
		d.parts.hooks.Stop()
		d.parts.repairs.Stop()
		d.parts.backups.Stop()
		d.parts.remote.Stop(ctx)
		defer d.parts.allJobs.Stop(ctx)
	}
	if d.stopWeb != nil {
		d.stopWeb()
	}
	for _, s := range []*http.Server{d.api, d.metrics} {
		if s != nil && s.Shutdown(ctx) != nil {
			_ = s.Close()
		}
	}
	if d.listeners != nil {
		d.listeners.close()
	}
	return nil
}

func (d *Daemon) closeVolumes(ctx context.Context) error {
	if d.parts == nil {
		return nil
	}
	ctx, cancel := stopContext(ctx, unmountLimit)
	defer cancel()
	defer d.parts.mirrors.Close(ctx)
	return d.parts.reconciler.StopAll(ctx)
}

func (d *Daemon) closeMembership(ctx context.Context) error {
	if d.parts == nil {
		return nil
	}
	m := d.parts.membership.Current()
	if m == nil {
		return nil
	}
	ctx, cancel := stopContext(ctx, lease.ServeLimit)
	defer cancel()
	return m.Close(ctx)
}

func (d *Daemon) closeEngine(ctx context.Context) error {
	if d.engine == nil {
		return nil
	}
	ctx, cancel := stopContext(ctx, drainLimit)
	defer cancel()
	if err := d.engine.Close(ctx); err != nil {
		return err // a lane may still use the read cache
	}
	d.readCache.Close()
	return nil
}

// awaitOthers keeps the database running for other nodes that stop at the same time, unless ctx has
// ended.
func (d *Daemon) awaitOthers(ctx context.Context, stopBegan time.Time) {
	if d.db == nil {
		return
	}
	limit := peerStopLimit
	if d.stopper.ordered.Load() { // the node that gave the order stops only after all others
		limit = max(limit, clusterStopLimit-time.Since(stopBegan))
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	d.db.AwaitOthers(ctx)
}

// stopContext returns a context that ends after limit, or quickStopLimit after ctx does.
func stopContext(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	out, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(quickStopLimit):
			cancel()
		case <-out.Done():
		}
	})
	return out, func() { stop(); cancel() }
}
