package problemkind

import "lunar/appliance/api"

// Alerts. Only a ChannelFailing shows in a status; the others go to the channels alone.
var (
	// An alert channel cannot deliver messages. See [troubleshooting](../troubleshooting.md#no-alert-arrives).
	ChannelFailing = define("channel-failing", "alerts/channel/{name}", warning, api.PageAlerts, clusterScope,
		"alerts", "the channel's recipients are not notified of problems",
		"test the channel with `lunarctl alert test {name}`; to change its settings, add it again")
	// Alert only: `lunarctl alert test`. See [alerts](../monitor.md#alerts).
	ChannelTest = define("channel-test", "alerts/test", notice, api.PageAlerts, clusterScope, "alerts", "", "")
	// Alert only: counts the problems beyond 64, and has their highest severity. See [alerts](../monitor.md#alerts).
	MoreProblems = define("more-problems", "alerts/more", warning, api.PageCluster, clusterScope,
		"cluster", "these problems get no alerts of their own", DefaultAdvice)
	// Alerts and metrics only: the node's status check has timed out.
	// See [troubleshooting](../troubleshooting.md#nodes).
	StatusHangs = define("status-hangs", "alerts/status", critical, api.PageCluster, clusterScope,
		"{name}", unmonitored, "`journalctl -u lunard` on that node may show what hangs")
	// Alert only: a standalone node cannot use its database. See [state disks](cluster.md#state-disk-failures).
	DatabaseLostAlone = define("database-lost-alone", "database/{name}", critical, api.PageCluster, clusterScope,
		"cluster", noDatabase, "check the disk of the state directory; `journalctl -u lunard` has the details")
	// Alert only: a member cannot use the cluster's database. See [node failures](../recovery.md#a-node-fails).
	DatabaseLost = define("database-lost", "database/{name}", critical, api.PageCluster, clusterScope,
		"cluster", noDatabase,
		"quorum requires a majority of the voters to be up and able to reach each other: start the "+
			"other nodes, and check their network and state directories; `lunarctl cluster status` shows "+
			"the members")
)

// Parts of a status that cannot be read.
var (
	// The cluster's state cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	ClusterUnknown = define("cluster-unknown", "error/cluster", critical, api.PageCluster, clusterScope,
		"cluster", unmonitored, "")
	// The nodes cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	NodesUnknown = define("nodes-unknown", "error/nodes", critical, api.PageCluster, clusterScope,
		"nodes", unmonitored, "")
	// The networks cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	NetworksUnknown = define("networks-unknown", "error/networks", critical, api.PageCluster, clusterScope,
		"networks", unmonitored, "")
	// The volumes cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	VolumesUnknown = define("volumes-unknown", "error/volumes", critical, api.PageVolumes, clusterScope,
		"volumes", unmonitored, "")
	// The images cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	ImagesUnknown = define("images-unknown", "error/images", critical, api.PageImages, clusterScope,
		"images", unmonitored, "")
	// The targets cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	TargetsUnknown = define("targets-unknown", "error/targets", critical, api.PageTargets, clusterScope,
		"targets", unmonitored, "")
	// The sessions cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	SessionsUnknown = define("sessions-unknown", "error/sessions", critical, api.PageTargets, clusterScope,
		"sessions", unmonitored, "")
	// The ages of the backups cannot be read. See [troubleshooting](../troubleshooting.md#backups-and-schedules).
	BackupsUnknown = define("backups-unknown", "error/backups", warning, api.PageEvents, clusterScope,
		"backups", unmonitored, "")
	// The stored alerts cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	AlertsUnknown = define("alerts-unknown", "error/alerts", warning, api.PageCluster, clusterScope,
		"cluster", unmonitored, "")
)
