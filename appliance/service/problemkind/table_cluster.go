package problemkind

import "lunar/appliance/api"

// The cluster, its nodes and its networks.
var (
	// The database does not answer, or this node was evicted. See [node failures](../recovery.md#a-node-fails).
	ClusterDatabase = define("cluster-database", "cluster/database", critical, api.PageCluster, clusterScope,
		"cluster", noDatabase, "`lunarctl cluster status` shows the members")
	// `lunarctl cluster status` has a recommendation, for example about the voters.
	// See [quorum](../cluster.md#create-a-cluster).
	ClusterAdvice = define("cluster-advice", "cluster/{id}", warning, api.PageCluster, clusterScope,
		"cluster", "the cluster database is at risk, and volumes need it to stay online", "")
	// A [rolling update](../maintenance.md#rolling-update) is in progress.
	UpdateRunning = define("update-running", "update/rolling", notice, api.PageCluster, clusterScope,
		"cluster", "", "`lunarctl update status` shows its progress")
	// A rolling update has [stopped](../maintenance.md#if-the-update-stops).
	UpdateStopped = define("update-stopped", "update/rolling", warning, api.PageCluster, clusterScope,
		"cluster", "the remaining nodes are not updated, and a node may stay in maintenance mode",
		"remove the cause and run `lunarctl update resume`, or run `lunarctl update cancel`")
	// A node is not up. See [node failures](../recovery.md#a-node-fails).
	NodeDown = define("node-down", "node/{name}/down", critical, api.PageCluster, clusterScope,
		"{name}", "the cluster has less redundancy, and hosts lose any paths through this node",
		"start lunard on the node, or run `lunarctl node evict {name}` if the node is permanently lost")
	// After an outage, volumes [wait for a node](cluster.md#power-cuts-and-network-outages) that may be booting.
	NodeAwaited = define("node-awaited", "node/{name}/awaited", critical, api.PageCluster, clusterScope,
		"{name}", "the affected volumes stay offline during the wait",
		"start the node, or fence it to stop waiting: lunarctl node fence {name}")
	// A node is drained, or being drained. See [maintenance mode](../cluster.md#maintenance-mode).
	NodeDrained = define("node-drained", "node/{name}/drained", notice, api.PageCluster, clusterScope,
		"{name}", "", "`lunarctl node resume {name}` lets it coordinate volumes again")
	// A node is down within a day of its [drain](../cluster.md#maintenance-mode).
	NodeMaintenance = define("node-maintenance", "node/{name}/drained", notice, api.PageCluster, clusterScope,
		"{name}", "",
		"start it and run `lunarctl node resume {name}`; this becomes an alert a day after the last drain")
	// A node has [fence agents](cluster.md#fence-agents) for only some of the other nodes.
	FenceAgentMissing = define("fence-agent-missing", "node/{name}/fence-agent", warning, api.PageCluster, nodeScope,
		"{name}", slowFencing, "give each missing node a device with `lunarctl node fence-device set`, "+
			"or add it to fence.devices in lunard.toml on {name} and restart lunard")
	// The [fence device](../san.md#fence-devices) of node `{id}` has failed its periodic test, or the node cannot
	// confirm that the device controls its machine.
	FenceDeviceFailing = define("fence-device-failing", "node/{name}/fence-device/{id}", warning, api.PageCluster,
		nodeScope, "{name}", slowFencing,
		"repair the BMC or set the device again; then run `lunarctl node fence-device test {id}`")
	// A node fences by lease, and its [multipath queueing](cluster.md#san-failures) has no time limit.
	EndlessQueue = define("endless-queue", "node/{name}/endless-queue", warning, api.PageVolumes, nodeScope,
		"{name}", "if a machine dies, the failover waits until that machine returns", LimitQueueing)
	// A node is leaving the cluster. See [node removal](../cluster.md#remove-a-node).
	NodeLeaving = define("node-leaving", "node/{name}/leaving", notice, api.PageCluster, clusterScope,
		"{name}", "", "")
	// A node has hit an [internal limit](#internal-limits) within the last 10 minutes.
	LimitReached = define("limit-reached", "node/{name}/limit/{id}", warning, api.PageCluster, clusterScope,
		"{name}", "work beyond the limit is delayed, refused or dropped", "") // each bound brings its own advice
	// A network in use is down or partitioned. See [networks](../cluster.md#networks).
	NetworkDown = define("network-down", "network/{name}", warning, api.PageCluster, clusterScope,
		"{name}", fewerNetworks,
		"check its cables and its switch; `lunarctl trace heartbeat` shows which nodes are unreachable")
	// A network is down or partitioned because it [drops full-size packets](cluster.md#jumbo-frames).
	NetworkMTU = define("network-mtu", "network/{name}", warning, api.PageCluster, clusterScope,
		"{name}", fewerNetworks,
		"raise the MTU of the switch ports between the nodes, or lower the MTU of the nodes' interfaces")
	// A network is down or partitioned because it [lacks IPv6](cluster.md#ipv6).
	NetworkNoIPv6 = define("network-no-ipv6", "network/{name}", warning, api.PageCluster, clusterScope,
		"{name}", fewerNetworks,
		"enable IPv6 there (link-local addresses are enough), or run `lunarctl network set {name} --role client`")
	// A node's latest [network change](../node-network.md#change-the-network) was rolled back automatically within the
	// last hour.
	NetworkRolledBack = define("network-rolled-back", "node/{name}/network-change", warning, api.PageCluster, nodeScope,
		"{name}", "the node uses its previous network settings",
		"check `lunarctl node network show {name}`, then repeat the change and confirm it")
	// A node cannot read or apply its confirmed network settings.
	// See [node network](../node-network.md#change-the-network).
	NetworkNotApplied = define("network-not-applied", "node/{name}/network-settings", warning, api.PageCluster,
		nodeScope, "{name}", "hosts and other nodes may not reach the node at its configured addresses",
		"check `lunarctl node network show {name}`, then repair the interface or change the settings")
	// A node is reachable only through a [fallback route](../cluster.md#change-addresses).
	NodeNoNetwork = define("node-no-network", "node/{name}/network", warning, api.PageCluster, clusterScope,
		"{name}", "cluster traffic to the node depends on a fallback route",
		"give the nodes addresses in one subnet; `lunarctl network list` shows them")
)
