package stats

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/networks"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/clusterops"
	"lunar/appliance/service/repair"
	"lunar/datapath/coordinator"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/iscsi"
)

// ConsoleSource reports the sessions of the web console.
type ConsoleSource interface {
	Stats() *metrics.WebStats
}

// CollectorDeps holds the arguments of NewCollector.
type CollectorDeps struct {
	Node       string // this node's name
	DB         *cluster.DB
	Engine     *uring.Engine
	ReadCache  *readcache.Store // may be nil
	Front      *iscsi.Server
	Tracing    *Tracing
	Counters   *events.Counters
	Jobs       *operation.JobList
	PoolBytes  int64 // size of the engine's buffer pool
	Membership *lease.Manager
	Networks   *networks.Service
	Volumes    *volumes.Table
	Exports    *export.Table
	Failover   *failover.Manager
	Backups    *backup.Service
	Repairs    *repair.Service
	ClusterOps *clusterops.Service
	Database   *clusterops.DatabaseMonitor
	Console    ConsoleSource
	LimitWaits func() map[string]metrics.LimitWaits
	Replicas   func(context.Context) ([]api.Replica, error)
	Health     func() *metrics.HealthStats
	Expiry     func() metrics.ExpiryStats
}

// Collector gathers the metrics of all parts at each scrape.
type Collector struct {
	deps CollectorDeps

	commands commandCounters
}

// NewCollector returns a Collector. It starts no goroutine.
func NewCollector(d CollectorDeps) *Collector {
	return &Collector{deps: d}
}

// spaceLimit bounds the query to a coordinator for its volume's space.
const spaceLimit = time.Second

// statsLimit bounds a scrape's queries to the lanes and the database. Metrics that time out are
// omitted.
const statsLimit = 2 * time.Second

// Stats returns the current values of all metrics.
func (col *Collector) Stats() metrics.Stats {
	t := col.deps.Front.Totals()
	s := metrics.Stats{
		Sessions: len(col.deps.Front.Sessions()), Connections: col.deps.Front.Connections(),
		ConnectionsTotal: t.Connections, RefusedTotal: t.Refused,
		LoginsTotal: t.Logins, LoginFailuresTotal: t.LoginFailures, RejectsTotal: t.Rejects,
		CommandsTotal: t.Commands, ReadBytesTotal: t.BytesOut, WriteBytesTotal: t.BytesIn,
		LayoutCacheBytes: volume.NodeLayouts.Size(), CoordinatorLayoutBytes: coordinator.LayoutMemory(),
		PoolBuffers: col.deps.Engine.Pool().InUse(), PoolBytes: col.deps.PoolBytes, Lanes: col.deps.Engine.Rings(),
		Jobs: len(col.deps.Jobs.List()), DatabaseUp: col.deps.Database.Alarm() == "",
		Heartbeats: col.deps.Networks.HeartbeatStats(),
	}
	s.ReadCacheBytes, s.ReadCacheLimitBytes = col.deps.ReadCache.Usage()
	for _, v := range col.deps.Volumes.All() {
		s.Volumes = append(s.Volumes, col.volumeStats(v))
	}
	col.deps.Exports.CountLUNs(&s)
	col.addServiceStats(&s)
	s.Health = col.deps.Health()
	s.Expiry = col.deps.Expiry() // after the assessment, which reads the tokens
	return s
}

func (col *Collector) volumeStats(v *volumes.Volume) metrics.VolumeStats {
	out := metrics.VolumeStats{Name: v.Name(), State: api.StateAbsent}
	att, release := v.TryBorrow()
	if att == nil {
		return out
	}
	defer release()
	if pt := col.deps.Failover.Participant(v); pt != nil {
		out.Coordinates, out.Epoch = pt.Coordinator(0) != nil, pt.KnownEpoch()
	}
	status := att.IO.Status()
	out.State, _ = att.State()
	out.Paths = v.DiskPaths()
	out.Counters = att.Counters()
	out.Images, out.Waiting = status.Images, status.Waiting
	space := att.LastSpace()
	if space.Size == 0 {
		space = att.QuerySpace(context.Background(), spaceLimit)
	}
	out.Size, out.Free = space.Size, space.Free
	return out
}

// addServiceStats adds the metrics of events, services, commands and the cluster to s.
func (col *Collector) addServiceStats(s *metrics.Stats) {
	s.Events, s.Fencings, s.FencingSeconds = col.deps.Counters.Totals()
	s.Repairs = col.deps.Repairs.Count()
	s.Backups = col.deps.Backups.Stats()
	s.Initiators = col.initiatorStats()
	s.EachLUN = col.deps.Exports.LUNStats()
	s.LimitWaits = col.deps.LimitWaits()
	s.Web = col.deps.Console.Stats()
	s.Replicas = col.replicaStats()
	ctx, cancel := context.WithTimeout(context.Background(), statsLimit)
	defer cancel()
	s.Commands = col.commandStats(ctx, s)
	if col.deps.DB.InCluster() == "" {
		return
	}
	s.Cluster = col.clusterStats(ctx)
	s.Networks = col.deps.Networks.NetworkStats()
}

// replicaStats has a time limit of its own, so that it costs no other metric.
func (col *Collector) replicaStats() []api.Replica {
	if col.deps.Database.Alarm() != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), statsLimit)
	defer cancel()
	all, _ := col.deps.Replicas(ctx)
	return all
}

func (col *Collector) initiatorStats() []metrics.InitiatorStats {
	counts := map[[2]string]int{}
	for _, s := range col.deps.Front.Sessions() {
		counts[[2]string{s.Initiator, s.Target}]++
	}
	out := make([]metrics.InitiatorStats, 0, len(counts))
	for k, c := range counts {
		out = append(out, metrics.InitiatorStats{Initiator: k[0], Target: k[1], Sessions: c})
	}
	return out
}

// clusterStats returns the cluster's metrics, or nil if its status cannot be read.
func (col *Collector) clusterStats(ctx context.Context) *metrics.ClusterStats {
	st, err := col.deps.DB.Status(ctx)
	if err != nil && !errors.Is(err, store.ErrUnavailable) {
		return nil
	}
	view := &elections.View{}
	if m := col.deps.Membership.Current(); m != nil {
		if last := m.View(); last != nil {
			view = last
		}
	}
	out := &metrics.ClusterStats{Voters: st.Voters, Living: st.LiveVoters, Leads: st.Leader == col.deps.Node,
		Full: st.Full}
	for _, one := range col.deps.ClusterOps.DescribeNodes(&st, view) {
		out.Nodes = append(out.Nodes, metrics.NodeStats{
			Name: one.Name, State: one.State, Coordinates: one.Coordinates, Maintenance: one.Maintenance,
		})
	}
	return out
}
