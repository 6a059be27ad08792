package daemon

import (
	"context"
	"os"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/control/jobs"
	"lunar/appliance/control/remote"
	"lunar/appliance/control/tokens"
	"lunar/appliance/control/web/webconsole"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/mirror"
	"lunar/appliance/node/networks"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/reconcile"
	"lunar/appliance/node/throttle"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/alerts"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/named"
	"lunar/appliance/service/clusterfs/content"
	"lunar/appliance/service/clusterops"
	"lunar/appliance/service/expiry"
	"lunar/appliance/service/fencedevices"
	"lunar/appliance/service/health"
	"lunar/appliance/service/hostpaths"
	"lunar/appliance/service/images"
	"lunar/appliance/service/machines"
	"lunar/appliance/service/move"
	"lunar/appliance/service/move/mover"
	"lunar/appliance/service/repair"
	"lunar/appliance/service/replica"
	"lunar/appliance/service/rollout"
	"lunar/appliance/service/sanconnect"
	"lunar/appliance/service/sanpaths"
	"lunar/appliance/service/schedule"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/site"
	"lunar/appliance/service/snapshot"
	"lunar/appliance/service/snapshotspace"
	"lunar/appliance/service/stats"
	"lunar/appliance/service/transfer"
	"lunar/appliance/service/validate"
	"lunar/appliance/service/volumeops"
	"lunar/datapath/device"
	"lunar/datapath/wire/mux"
)

// nodeParts lists what a node consists of. Each part gets what it uses from its constructor, and none
// knows this struct. They all outlive an init, join or leave, which replaces only the Membership.
type nodeParts struct {
	events     *events.Recorder
	alerts     *alerts.Registry
	jobs       *operation.JobList
	changes    *operation.ChangeLock
	membership *lease.Manager
	peers      *peers.Client
	jobNodes   jobs.PeerNodes
	allJobs    *jobs.Service
	networks   *networks.Service
	volumes    *volumes.Table
	holds      *volumes.Holds
	mirrors    *mirror.Host
	attacher   *volumes.Attacher

	exports    *export.Table
	limiter    *throttle.Limiter
	sessions   *export.SessionList
	targets    *export.Service
	failover   *failover.Manager
	reconciler *reconcile.Reconciler
	monitor    *reconcile.Monitor

	followers     images.Followers
	images        *images.Service
	hooks         *snapshot.HookService
	snapshots     *snapshot.Service
	snapshotSpace *snapshotspace.Service
	setups        *setup.Service
	destinations  *named.Service
	backups       *backup.Service
	transfers     *transfer.Service
	files         *content.Tree

	carrier    *setup.Carrier
	volumeOps  *volumeops.Service
	repairs    *repair.Service
	schedules  *schedule.Service
	approver   *setup.Approver
	clusterOps *clusterops.Service
	database   *clusterops.DatabaseMonitor
	validator  *validate.Validator
	profiler   *stats.Profiler
	history    *stats.History
	console    *webconsole.Service
	webSetup   browserSetupBackend
	notifier   *alerts.Service
	collector  *stats.Collector
	tokens     *tokens.Service
	remote     *remote.Listener
	sites      *site.Service
	replicas   *replica.Service
	mover      *mover.Service
	moves      *move.Service

	diagnostics *machines.Diagnostics
	rollout     *rollout.Service

	sanPaths       *sanpaths.Monitor
	hosts          *hostpaths.Service
	expiry         *expiry.Monitor
	sampler        *health.Sampler
	bounds         *health.BoundMonitor
	machines       *machines.Relay
	networkMonitor *machines.NetworkMonitor

	san          *sanconnect.Service
	fenceStore   *fencedevices.Store
	fenceDevices *fencedevices.Service
}

// newParts builds the parts from the bottom up. Database, engine, iSCSI server and sockets are
// open.
func (d *Daemon) newParts() *nodeParts {
	p := &nodeParts{events: d.events, jobs: &operation.JobList{Node: d.config.Node.Name, Log: d.log}}
	d.buildCore(p)
	d.buildServing(p)
	d.buildImages(p)
	d.buildMonitors(p)
	d.buildAdmin(p)
	d.buildSAN(p)
	d.buildSchedules(p)
	d.buildSites(p)
	d.buildReplicas(p)
	d.buildMover(p)
	d.buildMaintenance(p)
	d.buildRemote(p)
	p.moves = move.NewService(move.Deps{
		Catalog: d.db.Catalog, Events: p.events, Volumes: p.volumes, NodeStates: p.volumeOps.NodeStates,
	})
	p.allJobs.Register(p.moves)
	p.volumeOps.AdoptReplicas = p.replicas.AdoptReplicas
	p.followers = append(p.followers, p.replicas.Renamed, p.schedules.Renamed)
	p.membership.Bind(p.networks, p.exports, p.failover)
	return p
}

// buildCore builds the parts that most others use.
func (d *Daemon) buildCore(p *nodeParts) {
	p.changes = operation.NewChangeLock()
	p.alerts = alerts.NewRegistry(d.log, d.db.AlertStore())
	p.membership = lease.NewManager(lease.Deps{
		Redirected: mux.ServerOptions{Engine: d.engine, Log: d.log},
		Node:       d.config.Node.Name, Log: d.log, DB: d.db, Front: d.front,
		Lease: time.Duration(d.config.Cluster.Lease), Storage: d.config.Storage, Network: d.config.Network,
		InFlight: time.Duration(d.config.Fence.InFlight), GuardOptions: d.guardOptions(),
	})
	p.peers = peers.NewClient(peers.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Membership: p.membership,
	})
	p.machines = d.newMachineRelay(p)
	p.jobNodes = jobs.PeerNodes{Local: p.jobs, Peers: p.peers, Member: d.db.Member}
	p.allJobs = jobs.NewService(jobs.Deps{Log: d.log, Table: d.db.JobTable(), Local: p.jobs, Nodes: p.jobNodes})
	p.networks = networks.NewService(networks.Deps{
		Front: d.front,
		Node:  d.config.Node.Name, Log: d.log, DB: d.db, Fabric: d.fabric,
		Portals: d.listeners.portalAddresses(), Advertised: d.config.ISCSI.Advertise,
		Events: p.events, Membership: p.membership,
	})
	d.front.SetPortalChooser(p.networks.ChoosePortals)
	p.notifier = alerts.NewService(alerts.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, StateDir: d.config.StateDir,
		Delay: time.Duration(d.config.Alerts.Delay), Witness: d.config.Cluster.Role == config.RoleWitness,
		Registry: p.alerts, Events: p.events, Membership: p.membership, Peers: p.peers,
	})
	p.volumes = volumes.NewTable()
	p.holds = volumes.NewHolds(p.membership)
	p.fenceStore = fencedevices.NewStore(d.db, p.membership)
	p.mirrors = mirror.NewHost(mirror.HostDeps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Storage: d.config.Storage, Events: p.events,
		Membership: p.membership, Peers: p.peers, OnTrial: p.machines.OnTrial, Slowdown: d.config.Cluster.Slowdown(),
	})
	p.attacher = volumes.NewAttacher(volumes.AttacherDeps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Engine: d.engine, Shutdown: d.shutdown,
		ReadCache: d.readCache,
		Storage:   d.config.Storage, FenceAgent: d.agentOptions(p.fenceStore),
		InFlight: time.Duration(d.config.Fence.InFlight), VolumeClock: d.tracing.VolumeClock(),
		OpenReservations: openReservations, Changes: p.changes, Events: p.events,
		Membership: p.membership, Volumes: p.volumes, Mirrors: p.mirrors,
	})
}

// buildServing builds the parts that keep volumes and LUNs available.
func (d *Daemon) buildServing(p *nodeParts) {
	p.exports = export.NewTable(export.TableDeps{
		Log: d.log, DB: d.db, Engine: d.engine, Front: d.front, Shutdown: d.shutdown,
		Membership: p.membership, Volumes: p.volumes,
		SinglePathHold:   time.Duration(d.config.Storage.ArrayPause),
		RefreshSiteRules: func(ctx context.Context) error { return p.replicas.RefreshAccess(ctx) }, // built later
	})
	d.front.SetPortalFilter(p.exports.FilterPortals)
	p.limiter = throttle.NewLimiter(throttle.Deps{
		Node: d.config.Node.Name, Log: d.log, Peers: p.peers, Volumes: p.volumes, Units: p.exports.ServedUnits(),
	})
	p.sessions = export.NewSessionList(export.SessionDeps{
		Node: d.config.Node.Name, Log: d.log, Front: d.front, Membership: p.membership,
		Peers: p.peers,
	})
	p.targets = export.NewService(export.Deps{
		DB: d.db, Front: d.front, Changes: p.changes, Events: p.events, Volumes: p.volumes,
		Exports: p.exports, Sessions: p.sessions, Peers: p.peers, Advertised: d.config.ISCSI.Advertise,
		Witness: d.config.Cluster.Role == config.RoleWitness, AttachmentNodes: d.config.ISCSI.AttachmentNodes,
	})
	p.membership.OnReturn(func(ctx context.Context) error {
		defer p.reconciler.Kick()
		return p.targets.ShutOutDetached(ctx)
	})
	p.membership.AfterDrain(p.exports.RenewReservations) // the other nodes have reset LUNs without waiting for this node
	p.failover = failover.NewManager(failover.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Engine: d.engine, Counters: &d.counters,
		ReadCache:      d.readCache,
		SharesKernel:   d.config.Storage.SharedKernel,
		RebalanceAfter: time.Duration(d.config.Cluster.RebalanceAfter), Events: p.events,
		Membership: p.membership, Volumes: p.volumes, Holds: p.holds, Attacher: p.attacher,
		Exports: p.exports, BootGrace: time.Duration(d.config.Fence.BootGrace),
	})
	p.reconciler = reconcile.NewReconciler(reconcile.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Shutdown: d.shutdown,
		Witness: d.config.Cluster.Role == config.RoleWitness, Changes: p.changes, Events: p.events,
		Volumes: p.volumes, Exports: p.exports, Failover: p.failover, Limits: p.limiter,
	})
	p.monitor = reconcile.NewMonitor(reconcile.MonitorDeps{
		Node: d.config.Node.Name, Log: d.log, Events: p.events, Volumes: p.volumes, Holds: p.holds,
		Exports: p.exports, Failover: p.failover, Limits: p.limiter, Kick: p.reconciler.Kick,
	})
}

// buildImages builds the parts that work on images.
func (d *Daemon) buildImages(p *nodeParts) {
	settings := images.NewSettingsStore(d.db, p.events)
	p.followers = append(p.followers, settings.Renamed)
	p.images = images.NewService(images.Deps{
		Jobs: p.jobs, Changes: p.changes, Events: p.events, Volumes: p.volumes,
		Exports: p.exports, Settings: settings, Replicas: d.db.ReplicaStore(),
		LatestMove: func(ctx context.Context, from records.ImagePlace) (records.Move, error) {
			return d.db.MoveStore().Get(ctx, from)
		},
		CheckPlace: func(ctx context.Context, r *records.Replica, path string) error {
			return p.replicas.CheckPlace(ctx, r, path) // that service is built later
		},
		Followers: &p.followers,
	})
	p.hooks = snapshot.NewHookService(snapshot.HookDeps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, StateDir: d.config.StateDir,
		Events: p.events, Peers: p.peers, Volumes: p.volumes, Images: p.images, Settings: settings,
	})
	p.snapshots = snapshot.NewService(snapshot.Deps{
		Events: p.events, Volumes: p.volumes, Holds: p.holds,
		Exports: p.exports, Images: p.images, Hooks: p.hooks,
	})
	p.snapshotSpace = snapshotspace.NewService(snapshotspace.Deps{
		DB: d.db, Peers: p.peers, Volumes: p.volumes, Failover: p.failover, Jobs: p.jobs,
	})
	p.transfers = transfer.NewService(transfer.Deps{
		Node: d.config.Node.Name, Log: d.log, Jobs: p.jobs, Socket: d.config.Socket,
		Changes: p.changes, Events: p.events, Membership: p.membership, Volumes: p.volumes,
		Exports: p.exports, Targets: p.targets, Sessions: p.sessions, Images: p.images,
		PoolBytes: d.engine.Pool().Size(),
	})
	p.setups = setup.NewService(setup.Deps{
		DB: d.db, Events: p.events, Volumes: p.volumes, Targets: export.NewSetupAccess(p.targets),
		Require: p.peers.Require,
	})
	p.destinations = d.newDestinations(p)
	p.backups = backup.NewService(backup.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Socket: d.config.Socket, Events: p.events,
		Membership: p.membership, Peers: p.peers, Volumes: p.volumes, Holds: p.holds,
		Failover: p.failover, Images: p.images, Hooks: p.hooks, Setups: p.setups, Targets: p.targets,
		Transfers: p.transfers, Jobs: p.jobs, Alerts: p.alerts, StateDir: d.config.StateDir, Named: p.destinations,
		PointsSeen: func(ctx context.Context, volumeID string, at destination.Options, all []api.BackupPoint) {
			p.schedules.PointsSeen(ctx, volumeID, at, all) // which are built later
		},
	})
	p.files = content.NewTree(content.Deps{
		Log: d.log, Counters: &d.counters, Changes: p.changes, Events: p.events, Volumes: p.volumes,
		Holds: p.holds, Exports: p.exports, Settings: settings,
		Followers: &p.followers,
	})
}

// The environment variables in which lunard.service names the sockets of its helper services.
const (
	growSocketEnv    = "LUNAR_GROW_SOCKET"
	convertSocketEnv = "LUNAR_CONVERT_SOCKET"
	fenceSocketEnv   = "LUNAR_FENCE_SOCKET"
)

// buildAdmin builds the parts that administer and observe the cluster.
func (d *Daemon) buildAdmin(p *nodeParts) {
	p.carrier = &setup.Carrier{Setups: p.setups, Log: d.log, Failover: p.failover, Peers: p.peers}
	p.volumeOps = volumeops.NewService(volumeops.Deps{
		Node: d.config.Node.Name, DB: d.db, Jobs: p.jobs, Shutdown: d.shutdown, Changes: p.changes,
		Events: p.events, Membership: p.membership, Peers: p.peers, Volumes: p.volumes,
		Holds: p.holds, Attacher: p.attacher, Exports: p.exports, Failover: p.failover,
		Log: d.log, Reconciler: p.reconciler, Alerts: p.alerts, GrowSocket: os.Getenv(growSocketEnv),
		Carrier: p.carrier, Mirrors: p.mirrors,
		CheckNoMoves: func(ctx context.Context, volume string) error {
			return p.moves.CheckNoMoves(ctx, volume) // which are built later
		},
		AwaitRestore: func(ctx context.Context, id string) ([]string, error) {
			return p.schedules.AwaitRestore(ctx, id) // which are built later
		},
	})
	p.repairs = repair.NewService(repair.Deps{
		Node: d.config.Node.Name, Shutdown: d.shutdown, Events: p.events, Membership: p.membership,
		Peers: p.peers, Volumes: p.volumes, Holds: p.holds, Failover: p.failover,
		VolumeOps: p.volumeOps, Jobs: p.jobs, DB: d.db,
	})
	p.clusterOps = clusterops.NewService(clusterops.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Front: d.front, Jobs: p.jobs,
		StateDir: d.config.StateDir, StartTasks: d.startMembershipTasks, Changes: p.changes,
		Events: p.events, Membership: p.membership, Peers: p.peers, Volumes: p.volumes,
		Exports: p.exports, Sessions: p.sessions, Failover: p.failover, Reconciler: p.reconciler,
		Attacher: p.attacher, Stopper: d.stopper,
	})
	p.database = clusterops.NewDatabaseMonitor(clusterops.MonitorDeps{Log: d.log, DB: d.db})
	p.validator = validate.NewValidator(validate.Deps{
		Node: d.config.Node.Name, DB: d.db, Fabric: d.fabric,
		StateDir: d.config.StateDir, Lease: time.Duration(d.config.Cluster.Lease),
		GuardOptions: d.guardOptions(), Membership: p.membership, Peers: p.peers,
		Networks: p.networks, Volumes: p.volumes, Sessions: p.sessions,
		Storage: d.config.Storage, HeartbeatPort: d.config.Network.Port, SANPaths: p.sanPaths, Expiry: p.expiry,
	})
	p.profiler = stats.NewProfiler(stats.ProfilerDeps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Front: d.front, Tracing: d.tracing,
		Shutdown: d.shutdown, Membership: p.membership, Peers: p.peers, Volumes: p.volumes,
		Exports: p.exports,
	})
	p.console = webconsole.NewService(webconsole.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, StateDir: d.config.StateDir,
		Storage: d.config.Storage, Config: d.config.Web, Settings: webconsole.SettingsOf(d.config),
		Changes: p.changes, Events: p.events, Volumes: p.volumes, Transfers: p.transfers,
		Profiler: p.profiler, OIDC: d.config.OIDC, API: d.config.API, OneTime: d.webSetup,
		ConvertSocket: os.Getenv(convertSocketEnv),
	})
	p.collector = stats.NewCollector(stats.CollectorDeps{
		Node: d.config.Node.Name, DB: d.db, Engine: d.engine, Front: d.front, Tracing: d.tracing,
		Counters: &d.counters, Jobs: p.jobs, PoolBytes: d.engine.Pool().Size(), ReadCache: d.readCache,
		Membership: p.membership, Networks: p.networks, Volumes: p.volumes, Exports: p.exports,
		Failover: p.failover, Backups: p.backups, Repairs: p.repairs, ClusterOps: p.clusterOps,
		Database: p.database, Console: p.console, LimitWaits: p.limiter.Waits,
		Health: p.sampler.Stats, Expiry: p.expiry.Stats,
		Replicas: func(ctx context.Context) ([]api.Replica, error) { return p.replicas.Replicas(ctx) },
	})
}

func (d *Daemon) buildSchedules(p *nodeParts) {
	p.schedules = schedule.NewService(schedule.Deps{
		Node: d.config.Node.Name, Witness: d.config.Cluster.Role == config.RoleWitness, Log: d.log,
		Store: d.db.ScheduleStore(), Shutdown: d.shutdown, Events: p.events, Peers: p.peers,
		Volumes: p.volumes, Images: p.images, Snapshots: p.snapshots, Exports: p.exports,
		Backups: p.backups, Repairs: p.repairs, Alerts: p.alerts, CheckDestination: backup.CheckDestination,
		StateDir: d.config.StateDir, Named: p.destinations, Mirrors: p.volumeOps,
		Databases: backup.DatabaseSaver{Backups: p.backups, Save: p.clusterOps.SaveCluster},
	})
	p.approver = &setup.Approver{Setups: p.setups, Hooks: p.hooks, Schedules: p.schedules}
}

func (d *Daemon) buildMover(p *nodeParts) {
	p.mover = mover.NewService(mover.Deps{
		Node: d.config.Node.Name, Log: d.log, DB: d.db, Events: p.events, Peers: p.peers, Volumes: p.volumes,
		Identities: export.NewSetupAccess(p.targets), OpenMoving: p.exports.OpenMoving(d.config.Node.Name),
		Failover: p.failover, Reconcile: p.reconciler.Reconcile,
		PoolBytes: d.engine.Pool().Size(),
	})
}

func (d *Daemon) agentOptions(stored fence.StoredDevices) fence.AgentOptions {
	f := &d.config.Fence
	return fence.AgentOptions{
		Command: f.Agent, Devices: f.Devices, Timeout: time.Duration(f.AgentTimeout), Socket: os.Getenv(fenceSocketEnv),
		Stored: stored,
	}
}

func (d *Daemon) guardOptions() guard.Options {
	f := &d.config.Fence
	return guard.Options{Watchdog: f.Watchdog, WatchdogTimeout: time.Duration(f.WatchdogTimeout)}
}

// openReservations opens a device's persistent reservations. Tests replace it with a fake.
var openReservations = func(path string) (volumes.ReservedLUN, error) { return device.OpenReservations(path) }
