package metrics

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"lunar/appliance/api"
)

// MaxLUNSeries bounds the LUNs that get their own series: the first ones by target and number.
const MaxLUNSeries = 20_000

// LUNStats describes one LUN on this node.
type LUNStats struct {
	Target    string
	Number    uint16
	Image     string // VOLUME/PATH
	Size      int64
	Available bool
}

// LimitWaits are the totals of the commands that have waited on this node for the limit of one image.
type LimitWaits struct {
	Commands uint64
	Time     time.Duration
	Overdue  uint64 // those that ran before their turn
}

// InitiatorStats count an initiator's sessions on this node.
type InitiatorStats struct {
	Initiator, Target string // Target is empty for discovery
	Sessions          int
}

// ClusterStats describes the cluster as this node sees it.
type ClusterStats struct {
	Nodes          []NodeStats
	Voters, Living int
	Leads          bool // this node leads the database
	Full           bool
}

// NodeStats describes one member of the cluster.
type NodeStats struct {
	Name        string
	State       api.NodeState
	Coordinates int
	Maintenance bool
}

// NetworkStats describes one network.
type NetworkStats struct {
	Name, Role string
	Metric     uint32
	State      api.NetworkState
	Members    []api.NetworkMember
}

// BackupStats describes a backup that this node serves.
type BackupStats struct {
	Volume string
	Age    float64 // seconds
	Read   int64   // bytes that were served
}

// WebStats describes the web console.
type WebStats struct {
	Sessions      int
	SignInsFailed uint64
}

var (
	volumeCoordinator = desc("volume_coordinator", "1 while this node coordinates the volume.", "volume")
	// Increases with each coordinator move or failover.
	volumeEpoch  = desc("volume_epoch", "The volume's coordinator epoch, as seen by this node.", "volume")
	lunAvailable = desc("lun_available", "1 while the LUN's image can be used on this node.", "target", "lun", "image")
	// 0 while the LUN is unavailable.
	lunSize    = desc("lun_size_bytes", "Size of the LUN.", "target", "lun", "image")
	initiators = desc("iscsi_initiator_sessions",
		"Sessions per initiator; an empty target means discovery.", "initiator", "target")
	clusterNode     = desc("cluster_node_up", "1 while the member is up, as this node sees it.", "member", "state")
	nodeCoordinates = desc("cluster_node_coordinates", "Number of volumes that the member coordinates.", "member")
	// See [maintenance mode](../cluster.md#maintenance-mode).
	nodeMaintenance = desc("cluster_node_maintenance",
		"1 for 24 hours after the member is drained, or until it is resumed.", "member")
	clusterVoters = desc("cluster_voters", "Number of voters in the cluster database.")
	clusterLiving = desc("cluster_voters_living", "Number of voters that respond.")
	clusterLeads  = desc("cluster_leader", "1 while this node is the cluster database's leader.")
	clusterFull   = desc("cluster_database_full", "1 while the cluster database is full.")
	// The state is `Up`, `Partitioned`, `Down` or `Unavailable`.
	networkState = desc("network_state",
		"1 for the network's current state, as seen by this node.", "network", "state")
	networkMetric = desc("network_metric",
		"Routing metric; cluster traffic uses the working network with the lowest metric.",
		"network", "role")
	networkLink = desc("network_interface_up", "1 while the member's interface on the network has a carrier.", "network",
		"member", "interface")
	backupAge  = desc("backup_age_seconds", "Age of the oldest NBD backup that this node serves.", "volume")
	backupRead = desc("backup_read_bytes", "Bytes read from this node's current NBD backups.", "volume")
	events     = desc("events_total", "Events that this node recorded in the cluster log, by kind.", "kind")
	// The outcome is `proven` or `failed`.
	fencings    = desc("fencings_total", "Fencing attempts by this node.", "outcome")
	fencingTime = desc("fencing_seconds_total", "Total duration of successful fencing attempts.")
	repairs     = desc("repairs", "Number of volume checks and repairs running on this node.")
	webSessions = desc("web_sessions", "Number of web console sessions on this node.")
	webFailures = desc("web_sign_in_failures_total", "Refused web console sign-ins.")
	stateDescs  = []*prometheus.Desc{
		volumeCoordinator, volumeEpoch, lunAvailable, lunSize, initiators, clusterNode, nodeCoordinates, clusterVoters, clusterLiving,
		nodeMaintenance, clusterLeads, clusterFull, limitWaits, limitWaitTime, limitOverdue,
		networkState, networkMetric, networkLink, backupAge, backupRead, events, fencings, fencingTime, repairs, webSessions, webFailures,
	}
	networkStates = []api.NetworkState{api.NetworkUp, api.NetworkPartitioned, api.NetworkDown, api.NetworkUnavailable}
)

var (
	limitWaits = desc("image_limit_waits_total",
		"SCSI commands and file requests delayed by the image's QoS limit.", "image")
	limitWaitTime = desc("image_limit_wait_seconds_total", "Total delay caused by the image's QoS limit.", "image")
	limitOverdue  = desc("image_limit_overdue_total",
		"Delayed requests that ran early, exceeding the QoS limit.", "image")
)

// metricSink receives the metrics of one scrape.
type metricSink chan<- prometheus.Metric

func (ch metricSink) gauge(d *prometheus.Desc, v float64, labels ...string) {
	ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (ch metricSink) counter(d *prometheus.Desc, v float64, labels ...string) {
	ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v, labels...)
}

// collectState sends the metrics of LUNs, initiators, cluster, networks, fencing, backups and
// repairs.
func collectState(out chan<- prometheus.Metric, s *Stats) {
	ch := metricSink(out)
	for i := range s.EachLUN[:min(len(s.EachLUN), MaxLUNSeries)] {
		l := &s.EachLUN[i]
		number := strconv.Itoa(int(l.Number))
		ch.gauge(lunAvailable, boolValue(l.Available), l.Target, number, l.Image)
		ch.gauge(lunSize, float64(l.Size), l.Target, number, l.Image)
	}
	for image, w := range s.LimitWaits {
		ch.counter(limitWaits, float64(w.Commands), image)
		ch.counter(limitWaitTime, w.Time.Seconds(), image)
		ch.counter(limitOverdue, float64(w.Overdue), image)
	}
	for _, i := range s.Initiators {
		ch.gauge(initiators, float64(i.Sessions), i.Initiator, i.Target)
	}
	for _, b := range s.Backups {
		ch.gauge(backupAge, b.Age, b.Volume)
		ch.gauge(backupRead, float64(b.Read), b.Volume)
	}
	for kind, n := range s.Events {
		ch.counter(events, float64(n), kind)
	}
	for _, outcome := range []string{"proven", "failed"} {
		ch.counter(fencings, float64(s.Fencings[outcome]), outcome)
	}
	ch.counter(fencingTime, s.FencingSeconds)
	ch.gauge(repairs, float64(s.Repairs))
	if s.Web != nil {
		ch.gauge(webSessions, float64(s.Web.Sessions))
		ch.counter(webFailures, float64(s.Web.SignInsFailed))
	}
	collectCluster(ch, s.Cluster)
	collectNetworks(ch, s.Networks)
}

func collectCluster(ch metricSink, c *ClusterStats) {
	if c == nil {
		return
	}
	for _, n := range c.Nodes {
		ch.gauge(clusterNode, boolValue(n.State == api.NodeUp), n.Name, string(n.State))
		ch.gauge(nodeCoordinates, float64(n.Coordinates), n.Name)
		ch.gauge(nodeMaintenance, boolValue(n.Maintenance), n.Name)
	}
	ch.gauge(clusterVoters, float64(c.Voters))
	ch.gauge(clusterLiving, float64(c.Living))
	ch.gauge(clusterLeads, boolValue(c.Leads))
	ch.gauge(clusterFull, boolValue(c.Full))
}

func collectNetworks(ch metricSink, all []NetworkStats) {
	for i := range all {
		n := &all[i]
		for _, s := range networkStates {
			ch.gauge(networkState, boolValue(s == n.State), n.Name, string(s))
		}
		ch.gauge(networkMetric, float64(n.Metric), n.Name, n.Role)
		for _, m := range n.Members {
			ch.gauge(networkLink, boolValue(m.Up), n.Name, m.Node, m.Interface)
		}
	}
}
