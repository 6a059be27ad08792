package metrics

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"lunar/appliance/api"
)

// Stats holds the values for one scrape. Fields that end in Total count since the daemon's start.
type Stats struct {
	Volumes []VolumeStats

	Sessions, Connections                          int // Connections includes logins in progress
	ConnectionsTotal, RefusedTotal                 uint64
	LoginsTotal, LoginFailuresTotal, RejectsTotal  uint64
	CommandsTotal, ReadBytesTotal, WriteBytesTotal uint64 // as initiators see reads and writes
	Targets, LUNs, LUNsUnavailable                 int

	LayoutCacheBytes, CoordinatorLayoutBytes int64
	ReadCacheBytes, ReadCacheLimitBytes      int64

	PoolBuffers int // in use
	PoolBytes   int64
	Lanes       int
	Jobs        int
	DatabaseUp  bool // the cluster database answers

	Heartbeats *HeartbeatStats // nil: the node is in no cluster

	LimitWaits map[string]LimitWaits // by VOLUME/PATH

	Commands       *CommandStats // nil: commands are not timed
	EachLUN        []LUNStats    // by target and number
	Initiators     []InitiatorStats
	Cluster        *ClusterStats  // nil: the node is in no cluster, or nothing is known
	Networks       []NetworkStats // likewise
	Backups        []BackupStats
	Replicas       []api.Replica
	Mirrors        []api.MirroredVolume
	Repairs        int
	Events         map[string]uint64 // by kind
	Fencings       map[string]uint64 // by outcome: proven, failed
	FencingSeconds float64           // total time of the proven fencings
	Web            *WebStats         // nil: there is no console

	Health *HealthStats // nil: not assessed yet
	Expiry ExpiryStats
}

// VolumeStats are one volume's numbers on this node.
type VolumeStats struct {
	Name       string
	State      api.State
	Size, Free int64 // bytes, 0 while unavailable
	Images     int   // open
	Waiting    int64 // I/Os that wait for a change of the file system
	Paths      api.DiskPaths

	Coordinates bool   // this node coordinates it
	Epoch       uint64 // of the coordinator's term that this node knows
	api.Counters
}

// statsCollector reads Stats at each scrape, so the data path does not depend on Prometheus.
type statsCollector struct{ stats func() Stats }

// scalarMetric is a metric without labels.
type scalarMetric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*Stats) float64
}

func gauge(name, help string, value func(*Stats) float64) scalarMetric {
	return scalarMetric{desc(name, help), prometheus.GaugeValue, value}
}

func counter(name, help string, value func(*Stats) uint64) scalarMetric {
	return scalarMetric{desc(name, help), prometheus.CounterValue, func(s *Stats) float64 { return float64(value(s)) }}
}

var scalarMetrics = []scalarMetric{
	gauge("iscsi_sessions", "Number of logged-in iSCSI sessions.",
		func(s *Stats) float64 { return float64(s.Sessions) }),
	gauge("iscsi_connections", "Number of open iSCSI connections, including pending logins.",
		func(s *Stats) float64 { return float64(s.Connections) }),
	counter("iscsi_connections_total", "Accepted iSCSI connections.",
		func(s *Stats) uint64 { return s.ConnectionsTotal }),
	counter("iscsi_connections_refused_total",
		"Connections refused because of iscsi.max_connections or iscsi.max_pending.",
		func(s *Stats) uint64 { return s.RefusedTotal }),
	counter("iscsi_logins_total", "Successful iSCSI logins.", func(s *Stats) uint64 { return s.LoginsTotal }),
	counter("iscsi_login_failures_total", "Refused iSCSI logins, including CHAP and allow-list failures.",
		func(s *Stats) uint64 { return s.LoginFailuresTotal }),
	counter("iscsi_rejects_total", "Rejected iSCSI PDUs.", func(s *Stats) uint64 { return s.RejectsTotal }),
	counter("iscsi_commands_total", "SCSI commands.", func(s *Stats) uint64 { return s.CommandsTotal }),
	counter("iscsi_read_bytes_total", "Bytes read by initiators.", func(s *Stats) uint64 { return s.ReadBytesTotal }),
	counter("iscsi_written_bytes_total", "Bytes written by initiators.",
		func(s *Stats) uint64 { return s.WriteBytesTotal }),
	gauge("iscsi_targets", "Number of iSCSI targets.", func(s *Stats) float64 { return float64(s.Targets) }),
	gauge("iscsi_luns", "Number of mapped LUNs.", func(s *Stats) float64 { return float64(s.LUNs) }),
	gauge("iscsi_luns_unavailable", "Number of LUNs whose image or volume is unavailable.",
		func(s *Stats) float64 { return float64(s.LUNsUnavailable) }),
	// Near its [limit](limits.md#memory-for-layouts), some I/O may be redirected.
	gauge("layout_cache_bytes", "Memory of the layouts that this node uses for direct I/O.",
		func(s *Stats) float64 { return float64(s.LayoutCacheBytes) }),
	gauge("coordinator_layout_bytes", "Memory of the layouts that this node keeps as a coordinator.",
		func(s *Stats) float64 { return float64(s.CoordinatorLayoutBytes) }),
	gauge("read_cache_bytes", "Memory that the read cache has taken for blocks.",
		func(s *Stats) float64 { return float64(s.ReadCacheBytes) }),
	// 0 if the node has no read cache.
	gauge("read_cache_limit_bytes", "Memory that the read cache may take for blocks.",
		func(s *Stats) float64 { return float64(s.ReadCacheLimitBytes) }),
	gauge("buffer_pool_buffers_in_use", "Number of I/O buffers in use.",
		func(s *Stats) float64 { return float64(s.PoolBuffers) }),
	gauge("buffer_pool_size_bytes", "Size of the I/O buffer pool.", func(s *Stats) float64 { return float64(s.PoolBytes) }),
	gauge("lanes", "Number of I/O threads.", func(s *Stats) float64 { return float64(s.Lanes) }),
	gauge("jobs", "Number of long-running operations in progress.", func(s *Stats) float64 { return float64(s.Jobs) }),
	// Without the database, configuration changes fail. A single node keeps serving I/O, but a cluster needs quorum.
	gauge("cluster_database_up", "1 if the cluster database responds.",
		func(s *Stats) float64 { return boolValue(s.DatabaseUp) }),
}

var (
	volumeLabels = []string{"volume", "path", "operation"}
	volumeIOs    = desc("volume_ios_total",
		"I/O operations on the volume, by path: direct, redirected or metadata.", volumeLabels...)
	volumeBytes = desc("volume_io_bytes_total", "Bytes transferred on the volume.", volumeLabels...)
	// `lunar_volume_ios_total` counts them too, as direct reads.
	volumeCachedReads = desc("volume_cached_reads_total", "Reads that the read cache has served.", "volume")
	volumeCachedBytes = desc("volume_cached_read_bytes_total", "Bytes that the read cache has served.", "volume")
	// The state is `Direct`, `Redirected`, `Paused` or `Unavailable`.
	volumeState = desc("volume_state", "1 for the volume's current state on this node.", "volume", "state")
	// 0 while the volume is unavailable.
	volumeSize   = desc("volume_size_bytes", "Size of the volume's file system.", "volume")
	volumeFree   = desc("volume_free_bytes", "Free space on the volume.", "volume")
	volumeImages = desc("volume_images_open", "Number of open images on this node.", "volume")
	volumeWaits  = desc("volume_ios_waiting", "Number of I/Os waiting for a file system change.", "volume")
	volumeStates = []api.State{api.Direct, api.Redirected, api.Paused, api.StateAbsent}
)

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(namespace+"_"+name, help, labels, nil)
}

// Describe implements prometheus.Collector.
func (c *statsCollector) Describe(ch chan<- *prometheus.Desc) {
	for i := range scalarMetrics {
		ch <- scalarMetrics[i].desc
	}
	for _, d := range []*prometheus.Desc{
		volumeIOs, volumeBytes, volumeCachedReads, volumeCachedBytes, volumeState, volumeSize, volumeFree, volumeImages,
		volumeWaits,
	} {
		ch <- d
	}
	for _, d := range beatDescs {
		ch <- d
	}
	for _, d := range stateDescs {
		ch <- d
	}
	for _, d := range replicaDescs {
		ch <- d
	}
	for _, d := range slices.Concat(healthDescs, mirrorDescs) {
		ch <- d
	}
	for _, d := range commandDescs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *statsCollector) Collect(ch chan<- prometheus.Metric) {
	s := c.stats()
	for i := range scalarMetrics {
		ch <- prometheus.MustNewConstMetric(scalarMetrics[i].desc, scalarMetrics[i].kind, scalarMetrics[i].value(&s))
	}
	for i := range s.Volumes {
		collectIO(ch, &s.Volumes[i])
		collectVolume(ch, &s.Volumes[i])
	}
	collectHeartbeats(ch, s.Heartbeats)
	collectState(ch, &s)
	collectReplicas(ch, s.Replicas)
	collectHealth(ch, &s)
	collectMirrors(ch, s.Mirrors)
	collectCommands(ch, s.Commands)
}

func collectIO(ch chan<- prometheus.Metric, v *VolumeStats) {
	rows := []struct {
		path, operation string
		api.Count
	}{
		{"direct", "read", v.DirectRead}, {"direct", "write", v.DirectWrite},
		{"redirected", "read", v.RedirectedRead}, {"redirected", "write", v.RedirectedWrite},
		{"metadata", "metadata", v.Metadata},
	}
	for _, r := range rows {
		ch <- prometheus.MustNewConstMetric(volumeIOs, prometheus.CounterValue, float64(r.IOs), v.Name, r.path, r.operation)
		ch <- prometheus.MustNewConstMetric(volumeBytes, prometheus.CounterValue, float64(r.Bytes), v.Name, r.path, r.operation)
	}
	ch <- prometheus.MustNewConstMetric(volumeCachedReads, prometheus.CounterValue, float64(v.CachedRead.IOs), v.Name)
	ch <- prometheus.MustNewConstMetric(volumeCachedBytes, prometheus.CounterValue, float64(v.CachedRead.Bytes), v.Name)
}

func collectVolume(ch chan<- prometheus.Metric, v *VolumeStats) {
	metricSink(ch).gauge(volumeCoordinator, boolValue(v.Coordinates), v.Name)
	metricSink(ch).gauge(volumeEpoch, float64(v.Epoch), v.Name)
	for _, s := range volumeStates {
		ch <- prometheus.MustNewConstMetric(volumeState, prometheus.GaugeValue, boolValue(s == v.State), v.Name, string(s))
	}
	for _, g := range []struct {
		desc  *prometheus.Desc
		value int64
	}{{volumeSize, v.Size}, {volumeFree, v.Free}, {volumeImages, int64(v.Images)}, {volumeWaits, v.Waiting}} {
		ch <- prometheus.MustNewConstMetric(g.desc, prometheus.GaugeValue, float64(g.value), v.Name)
	}
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
