package problemkind

import (
	"lunar/appliance/api"
)

// table has every kind, in the order of their declarations.
var table []*Kind

func define(name, key string, health api.Health, page api.ConsolePage, about, advice string) *Kind {
	k := &Kind{name: name, key: key, health: health, page: page, about: about, advice: advice}
	table = append(table, k)
	return k
}

const (
	notice   = api.HealthNotice
	warning  = api.HealthWarning
	critical = api.HealthCritical
)

// DefaultAdvice is what an alert advises if its problem has no advice.
const DefaultAdvice = "`lunarctl status` shows the current state, and `lunarctl log` shows the events that led to it"

// Advice that several kinds share. The advice for schedule/{name} must keep its wording: Recognize tells the stored
// problems of released nodes apart by their advice.
const (
	readVolumeLog = "`lunarctl log --volume {name}` shows what happened"
	makeRoom      = "delete images or snapshots, move images with `lunarctl image move {name}/PATH VOLUME`, or " +
		"enlarge the LUN and run `lunarctl volume grow {name}`"
	useRoom      = "run `lunarctl volume grow {name}` to use the rest of its LUN"
	runLessOften = "run it less often: lunarctl schedule set {name} --when TIMES"

	replaceCopy = "run `lunarctl volume mirror remove {name} {id}`, and then " +
		"`lunarctl volume mirror add {name} NODE:DEVICE`"
	replaceDisk = "`lunarctl volume mirror replace {name} {id}:DEVICE`"

	repairSANPaths = "check the node's cables, switch ports and array ports; if the paths were removed on purpose: " +
		"lunarctl node forget-paths {name}"
	repairSANPortal = "the login is retried; `lunarctl node san show --node {name}` shows each portal"
	renewToken      = "give its client a new token from `lunarctl token create {name} --role ROLE --replace`, " +
		"or if it is no longer needed: lunarctl token revoke {name}"
)

// The cluster, its nodes and its networks.
var (
	// The database does not answer, or this node was evicted. See [node failures](../recovery.md#a-node-fails).
	ClusterDatabase = define("cluster-database", "cluster/database", critical, api.PageCluster,
		"cluster", "`lunarctl cluster status` shows the members")
	// `lunarctl cluster status` has a recommendation, for example about the voters.
	// See [quorum](../cluster.md#create-a-cluster).
	ClusterAdvice = define("cluster-advice", "cluster/{id}", warning, api.PageCluster,
		"cluster", "")
	// A [rolling update](../maintenance.md#rolling-update) is in progress.
	UpdateRunning = define("update-running", "update/rolling", notice, api.PageCluster,
		"cluster", "`lunarctl update status` shows its progress")
	// A rolling update has [stopped](../maintenance.md#if-the-update-stops).
	UpdateStopped = define("update-stopped", "update/rolling", warning, api.PageCluster,
		"cluster", "remove the cause and run `lunarctl update resume`, or run `lunarctl update cancel`")
	// A node is not up. See [node failures](../recovery.md#a-node-fails).
	NodeDown = define("node-down", "node/{name}/down", critical, api.PageCluster,
		"{name}", "start lunard on the node, or run `lunarctl node evict {name}` if the node is permanently lost")
	// After an outage, volumes [wait for a node](cluster.md#power-cuts-and-network-outages) that may be booting.
	NodeAwaited = define("node-awaited", "node/{name}/awaited", critical, api.PageCluster,
		"{name}", "start the node, or fence it to stop waiting: lunarctl node fence {name}")
	// A node is drained, or being drained. See [maintenance mode](../cluster.md#maintenance-mode).
	NodeDrained = define("node-drained", "node/{name}/drained", notice, api.PageCluster,
		"{name}", "`lunarctl node resume {name}` lets it coordinate volumes again")
	// A node is down within a day of its [drain](../cluster.md#maintenance-mode).
	NodeMaintenance = define("node-maintenance", "node/{name}/drained", notice, api.PageCluster,
		"{name}", "start it and run `lunarctl node resume {name}`; this becomes an alert a day after the last drain")
	// A node has [fence agents](cluster.md#fence-agents) for only some of the other nodes.
	FenceAgentMissing = define("fence-agent-missing", "node/{name}/fence-agent", warning, api.PageCluster,
		"{name}", "give each missing node a device with `lunarctl node fence-device set`, "+
			"or add it to fence.devices in lunard.toml on {name} and restart lunard")
	// The [fence device](../san.md#fence-devices) of node `{id}` has failed its periodic test, or the node cannot
	// confirm that the device controls its machine.
	FenceDeviceFailing = define("fence-device-failing", "node/{name}/fence-device/{id}", warning, api.PageCluster,
		"{name}", "repair the BMC or set the device again; then run `lunarctl node fence-device test {id}`")
	// A node fences by lease, and its [multipath queueing](cluster.md#san-failures) has no time limit.
	EndlessQueue = define("endless-queue", "node/{name}/endless-queue", warning, api.PageVolumes,
		"{name}", LimitQueueing)
	// A node is leaving the cluster. See [node removal](../cluster.md#remove-a-node).
	NodeLeaving = define("node-leaving", "node/{name}/leaving", notice, api.PageCluster,
		"{name}", "")
	// A node has hit an [internal limit](#internal-limits) within the last 10 minutes.
	LimitReached = define("limit-reached", "node/{name}/limit/{id}", warning, api.PageCluster,
		"{name}", "") // each bound brings its own advice
	// A network in use is down or partitioned. See [networks](../cluster.md#networks).
	NetworkDown = define("network-down", "network/{name}", warning, api.PageCluster,
		"{name}", "check its cables and its switch; `lunarctl trace heartbeat` shows which nodes are unreachable")
	// A network is down or partitioned because it [drops full-size packets](cluster.md#jumbo-frames).
	NetworkMTU = define("network-mtu", "network/{name}", warning, api.PageCluster,
		"{name}", "raise the MTU of the switch ports between the nodes, or lower the MTU of the nodes' interfaces")
	// A network is down or partitioned because it [lacks IPv6](cluster.md#ipv6).
	NetworkNoIPv6 = define("network-no-ipv6", "network/{name}", warning, api.PageCluster,
		"{name}",
		"enable IPv6 there (link-local addresses are enough), or run `lunarctl network set {name} --role client`")
	// A node's latest [network change](../node-network.md#change-the-network) was rolled back automatically within the
	// last hour.
	NetworkRolledBack = define("network-rolled-back", "node/{name}/network-change", warning, api.PageCluster,
		"{name}", "check `lunarctl node network show {name}`, then repeat the change and confirm it")
	// A node cannot read or apply its confirmed network settings.
	// See [node network](../node-network.md#change-the-network).
	NetworkNotApplied = define("network-not-applied", "node/{name}/network-settings", warning, api.PageCluster,
		"{name}", "check `lunarctl node network show {name}`, then repair the interface or change the settings")
	// A node is reachable only through a [fallback route](../cluster.md#change-addresses).
	NodeNoNetwork = define("node-no-network", "node/{name}/network", warning, api.PageCluster,
		"{name}", "give the nodes addresses in one subnet; `lunarctl network list` shows them")
)

// Volumes. The two kinds for a cause take their advice from the api.Cause.
var (
	// There is no volume yet. See [volumes](../volumes.md#add-a-volume).
	NoVolume = define("no-volume", "volumes/none", notice, api.PageVolumes,
		"volumes", "lunarctl volume add /dev/disk/by-id/DISK --name Volume1 --format xfs")
	// This node cannot use a volume. See [troubleshooting](../troubleshooting.md#a-volume-is-redirected-or-paused).
	VolumeUnavailable = define("volume-unavailable", "volume/{name}/access", critical, api.PageVolumes,
		"{name}", readVolumeLog)
	// A LUN shrank or changed, ext4 has errors, or another node cannot use the volume.
	// See [troubleshooting](../troubleshooting.md#a-volume-is-redirected-or-paused).
	VolumeAlarm = define("volume-alarm", "volume/{name}/access", warning, api.PageVolumes,
		"{name}", readVolumeLog)
	// A volume is [redirected or paused](../troubleshooting.md#a-volume-is-redirected-or-paused); one problem for each
	// cause.
	VolumeCause = define("volume-cause", "volume/{name}/access/{id}", warning, api.PageVolumes,
		"{name}", "")
	// This node cannot use a volume; one problem for each cause.
	// See [troubleshooting](../troubleshooting.md#a-volume-is-redirected-or-paused).
	VolumeUnavailableCause = define("volume-unavailable-cause", "volume/{name}/access/{id}", critical, api.PageVolumes,
		"{name}", "")
	// A volume has less than 10% free space. See [growing a volume](../volumes.md#grow-a-volume).
	VolumeLow = define("volume-low", "volume/{name}/space", warning, api.PageVolumes,
		"{name}", makeRoom)
	// A volume has less than 10% free space, and can grow on its LUN.
	// See [growing a volume](../volumes.md#grow-a-volume).
	VolumeLowGrowable = define("volume-low-growable", "volume/{name}/space", warning, api.PageVolumes,
		"{name}", useRoom)
	// A volume has less than 3% free space. See [growing a volume](../volumes.md#grow-a-volume).
	VolumeFull = define("volume-full", "volume/{name}/space", critical, api.PageVolumes,
		"{name}", makeRoom)
	// A volume has less than 3% free space, and can grow on its LUN.
	// See [growing a volume](../volumes.md#grow-a-volume).
	VolumeFullGrowable = define("volume-full-growable", "volume/{name}/space", critical, api.PageVolumes,
		"{name}", useRoom)
	// At its recent rate of growth, a volume will be full within 14 days.
	// See [forecasts](../monitor.md#performance-history-and-capacity-forecast).
	VolumeFilling = define("volume-filling", "volume/{name}/forecast", warning, api.PageVolumes,
		"{name}", makeRoom)
	// A LUN is larger than its file system. See [growing a volume](../volumes.md#grow-a-volume).
	VolumeGrowable = define("volume-growable", "volume/{name}/growable", notice, api.PageVolumes,
		"{name}", useRoom)
	// Hooks or schedules that came with a volume [wait for approval](../restore.md#approve-hooks-and-schedules).
	SetupWaiting = define("setup-waiting", "waiting/{name}", warning, api.PageBackups,
		"{name}", "`lunarctl volume approve {name}` shows and approves them; the console can approve schedules")
	// A volume fails to grow with its LUN. See [growing a volume](../volumes.md#grow-a-volume).
	AutoGrowFailed = define("auto-grow-failed", "auto-grow/{id}", warning, api.PageVolumes,
		"{name}", "`lunarctl volume grow {name}` retries immediately")
)

// Mirrored volumes. The kinds about missing copies share a key, so one alert lasts until all copies are current.
var (
	// No current copy of a mirrored volume is available, so the volume
	// [waits for a node](../mirror.md#when-a-volume-waits-for-a-node).
	MirrorWaiting = define("mirror-waiting", "volume/{name}/mirror", critical, api.PageVolumes,
		"{name}", "`lunarctl volume show {name}` shows the copies; if Lunar cannot tell which is current, "+
			"`lunarctl volume mirror use {name} NODE` shows what a copy may lack")
	// A copy is offline or cannot be reached. See [mirror failures](../mirror.md#failures).
	MirrorDegraded = define("mirror-degraded", "volume/{name}/mirror", warning, api.PageVolumes,
		"{name}", "start node {id} or check its network and its disk, and the copy resyncs; "+
			"if the node is permanently lost, "+replaceCopy)
	// The copy on a drained node is not current. See [mirror failures](../mirror.md#failures).
	MirrorMaintenance = define("mirror-maintenance", "volume/{name}/mirror", notice, api.PageVolumes,
		"{name}", "the copy resyncs when node {id} is up")
	// A copy [receives the writes that it has missed](../mirror.md#failures).
	MirrorResyncing = define("mirror-resyncing", "volume/{name}/mirror", warning, api.PageVolumes,
		"{name}", "keep both nodes running; `lunarctl volume show {name}` shows the progress")
	// A resync was given up, usually because of too many [unreadable sectors](../mirror.md#unreadable-sectors).
	MirrorResyncStopped = define("mirror-resync-stopped", "volume/{name}/mirror", warning, api.PageVolumes,
		"{name}", "back the images up or move them to another volume, and check the disk of the current copy; "+
			"the resync is tried again when the volume next comes online")
	// The disk of a copy is missing, hangs or returns errors. See
	// [replacement](../mirror.md#replace-a-disk-or-a-server).
	MirrorDiskFailed = define("mirror-disk-failed", "volume/{name}/mirror", warning, api.PageVolumes,
		"{name}", "check the disk, which resyncs by itself once it works; to replace it, run "+replaceDisk)
	// The new disk of a [replacement](../mirror.md#replace-a-disk-or-a-server) has failed, or cannot be filled.
	MirrorReplacementFailed = define("mirror-replacement-failed", "volume/{name}/replacement", warning, api.PageVolumes,
		"{name}", "check the new disk; to use another, run `lunarctl volume mirror cancel-replace {name}`, and then "+
			replaceDisk)
	// Two copies are current, and a [third](../mirror.md#replace-a-disk-or-a-server) is not.
	MirrorThirdCopy = define("mirror-third-copy", "volume/{name}/mirror", notice, api.PageVolumes,
		"{name}", "once two copies that you want to keep are current, remove the other: "+
			"lunarctl volume mirror remove {name} NODE")
	// A mirrored volume has [no second copy](../mirror.md#replace-a-disk-or-a-server).
	MirrorOneCopy = define("mirror-one-copy", "volume/{name}/mirror", warning, api.PageVolumes,
		"{name}", "lunarctl volume mirror add {name} NODE:DEVICE")
	// The last [verification](../mirror.md#verify-the-copies) found differences in data that is in use.
	MirrorDiffers = define("mirror-differs", "volume/{name}/copies-differ", warning, api.PageVolumes,
		"{name}", "Lunar cannot tell which copy is right: check the disks for errors, rewrite the data from its host "+
			"or from a backup, and run `lunarctl volume mirror verify {name}` again")
	// No current copy can [read a block](../mirror.md#unreadable-sectors) that is in use. It ends when the block is
	// rewritten or freed.
	MirrorUnreadable = define("mirror-unreadable", "volume/{name}/unreadable", critical, api.PageVolumes,
		"{name}", "bring any absent copy back, which may have the data; otherwise rewrite the data from its host, "+
			"or restore it from a backup; `lunarctl volume show {name}` lists the ranges")
	// A copy's disk has had [unreadable sectors](../mirror.md#unreadable-sectors). It ends with a verification that
	// meets none.
	MirrorReadErrors = define("mirror-read-errors", "volume/{name}/read-errors/{id}", warning, api.PageVolumes,
		"{name}", "run `lunarctl volume mirror verify {name}`, which repairs such sectors from another copy; "+
			"if further ones appear, run "+replaceDisk)
)

// Images, targets and sessions.
var (
	// The total size of the images exceeds the capacity of the volumes. See [images](../volumes.md#manage-images).
	ImagesOverpromised = define("images-overpromised", "images/promised", notice, api.PageImages,
		"images", "watch the free space: thin images fill a volume as guests write")
	// An image's I/O waits while its coordinator [reads its extent map](cluster.md#fragmented-images-after-a-failover).
	ImageLoading = define("image-loading", "node/{name}/loading/{id}", warning, api.PageImages,
		"{id}", "wait; to shorten this delay in the future: lunarctl volume repair VOLUME --no-check --defragment {id}")
	// A volume's move waits until its coordinator has [read an extent
	// map](cluster.md#fragmented-images-after-a-failover).
	HandoverWaiting = define("handover-waiting", "node/{name}/handover/{id}", warning, api.PageVolumes,
		"{id}", "wait; host I/O continues in the meantime")
	// A snapshot [cannot be finished](storage.md#unfinished-snapshots), as on a full volume; writes to its image may
	// fail.
	SnapshotStalled = define("snapshot-stalled", "volume/{name}/snapshot/{id}", critical, api.PageImages,
		"{name}", "free space on the volume, or: lunarctl snapshot delete {name}@{id} --force")
	// A volume has [damaged snapshots](storage.md#damaged-snapshots), which cannot be read.
	SnapshotDamaged = define("snapshot-damaged", "snapshots/{name}/damaged", warning, api.PageImages,
		"{name}", "`lunarctl snapshot list {name}` shows them; delete each: lunarctl snapshot delete {name}/PATH@NAME --force")
	// The disk [cannot read](storage.md#bad-blocks) a part of some snapshots.
	SnapshotUnreadable = define("snapshot-unreadable", "snapshots/{name}/unreadable", warning, api.PageImages,
		"{name}", "check the disk of volume {name}, and take new snapshots and backups of the affected images")
	// A volume has [unverified snapshots](storage.md#unverified-snapshots), which may be intact and never expire.
	SnapshotUnverified = define("snapshot-unverified", "snapshots/{name}/unverified", warning, api.PageImages,
		"{name}", "`lunarctl snapshot list {name}` shows them; to check or keep the content: lunarctl image clone "+
			"{name}/PATH@NAME {name}/NEWPATH --unverified")
	// A repair has moved images to lost+found. See [recovered images](../repair.md#recovered-images).
	ImagesRecovered = define("images-recovered", "recovered/{name}", warning, api.PageImages,
		"{name}", "`lunarctl image recovered {name}` shows them; put them back: lunarctl image recover {name}")
	// A member last ran a release that is [too old](../upgrade.md#nodes-that-are-too-old) for the cluster.
	NodeTooOld = define("node-too-old", "node/{name}/too-old", critical, api.PageCluster,
		"{name}", "upgrade node {name} to the release of the other nodes, or: lunarctl node evict {name}")
	// The [move](storage.md#failed-moves) of an image off a volume has failed within the last day, and was neither
	// retried nor canceled.
	MoveFailed = define("move-failed", "moves/{name}/failed", warning, api.PageImages,
		"{name}", "`lunarctl image moves {name}` shows the cause; retry the move, or: lunarctl image move "+
			"{name}/PATH --cancel")
	// A move that is older than five minutes is making no progress. See [moves](../move.md#watch-or-cancel-a-move).
	MoveWaiting = define("move-waiting", "moves/{name}/waiting", warning, api.PageImages,
		"{name}", "remove the cause, and the move resumes; or cancel it: lunarctl image move {name}/PATH --cancel")
	// No initiator can log in to a target. See [access rules](../connect.md#restrict-access).
	TargetClosed = define("target-closed", "targets/login", critical, api.PageTarget,
		"{target}", "`lunarctl target show {target}` shows its settings")
	// Any initiator can log in to a target, and nobody has chosen that. See
	// [access rules](../connect.md#restrict-access).
	TargetOpen = define("target-open", "targets/open", warning, api.PageTarget,
		"{target}", "admit only its current hosts: lunarctl target restrict {target}")
	// An administrator has allowed all initiators for a target. See [access rules](../connect.md#restrict-access).
	TargetAllowsAll = define("target-allows-all", "targets/all", notice, api.PageTarget,
		"{target}", "lunarctl target allow {target} INITIATOR-IQN")
	// A token for specific volumes has created a target, which has a LUN on another volume. See
	// [access rules](hosts.md#revoke-access).
	TargetForeignLUN = define("target-foreign-lun", "targets/foreign", warning, api.PageTarget,
		"{target}", "map the image to a target of your own instead; `lunarctl target show {target}` shows the hosts")
	// A LUN's image is unavailable. See [troubleshooting](../troubleshooting.md#hosts).
	LUNUnavailable = define("lun-unavailable", "volume/{name}/luns", critical, api.PageTarget,
		"{target}", readVolumeLog)
	// A node does not report its sessions. See [troubleshooting](../troubleshooting.md#nodes).
	SessionsSilent = define("sessions-silent", "sessions/silent", warning, api.PageTargets,
		"sessions", "")
)

// Lost redundancy. The name of a host is its initiator name.
var (
	// A node has lost [SAN paths](../monitor.md#san-paths); one problem covers all its volumes.
	SANPaths = define("san-paths", "node/{name}/san-paths", warning, api.PageVolumes,
		"{name}", repairSANPaths)
	// A drained node has lost SAN paths. See [SAN paths](../monitor.md#san-paths).
	SANPathsDrained = define("san-paths-drained", "node/{name}/san-paths", notice, api.PageVolumes,
		"{name}", repairSANPaths)
	// A node cannot log in at a [configured portal](../san.md#when-a-portal-fails).
	SANPortal = define("san-portal", "node/{name}/san-portal", warning, api.PageCluster,
		"{name}", repairSANPortal)
	// A drained node cannot log in at a configured portal. See [portal failures](../san.md#when-a-portal-fails).
	SANPortalDrained = define("san-portal-drained", "node/{name}/san-portal", notice, api.PageCluster,
		"{name}", repairSANPortal)
	// A host has [lost paths](../monitor.md#host-paths) but is still connected.
	HostPaths = define("host-paths", "host/{name}/paths", warning, api.PageTargets,
		"{name}", "check the host's network and log it in again; if the paths were removed on purpose: "+
			"lunarctl host forget-paths INITIATOR")
	// More than 16 hosts have lost paths. See [host paths](../monitor.md#host-paths).
	MoreHostPaths = define("more-host-paths", "hosts/paths", warning, api.PageTargets,
		"hosts", "`lunarctl host list` shows all of them")
)

// Certificates, tokens and listeners. An expiring or expired certificate brings its own advice.
var (
	// A node's [certificate](operations.md#certificates-and-tokens) expires within 30 days; `{id}` is the certificate's
	// name.
	CertificateExpiring = define("certificate-expiring", "node/{name}/certificate/{id}", warning, api.PageSettings,
		"{name}", "")
	// A node's certificate has expired. See [certificates](operations.md#certificates-and-tokens).
	CertificateExpired = define("certificate-expired", "node/{name}/certificate/{id}", critical, api.PageSettings,
		"{name}", "")
	// A certificate file cannot be read, or does not match its key.
	// See [certificates](operations.md#certificates-and-tokens).
	CertificateUnusable = define("certificate-unusable", "node/{name}/certificate/{id}", warning, api.PageSettings,
		"{name}", "repair the files specified by {id}; otherwise lunard cannot load them at its next start")
	// The certificate authority of the cluster or of an alert channel expires within 30 days.
	// See [certificates](operations.md#certificates-and-tokens).
	AuthorityExpiring = define("authority-expiring", "authority/{name}", warning, api.PageSettings,
		"{name}", "")
	// The certificate authority of the cluster or of an alert channel has expired.
	// See [certificates](operations.md#certificates-and-tokens).
	AuthorityExpired = define("authority-expired", "authority/{name}", critical, api.PageSettings,
		"{name}", "")
	// An API token expires within 30 days, and has more than a third of its lifetime left, or a lifetime below a day.
	// See [tokens](api.md#tokens).
	TokenShortLived = define("token-short-lived", "token/{name}", notice, api.PageTokens,
		"token {name}", renewToken)
	// An API token expires within 30 days, and is in the last third of its lifetime. See [tokens](api.md#tokens).
	TokenExpiring = define("token-expiring", "token/{name}", warning, api.PageTokens,
		"token {name}", renewToken)
	// An API token has expired within the last 7 days, and was neither replaced nor revoked.
	// See [tokens](api.md#tokens).
	TokenExpired = define("token-expired", "token/{name}", warning, api.PageTokens,
		"token {name}", renewToken)
	// An API token expired more than 7 days ago, or after a lifetime of less than a day. See [tokens](api.md#tokens).
	TokenLapsed = define("token-lapsed", "token/{name}", notice, api.PageTokens,
		"token {name}", renewToken)
	// More than 16 API tokens have a warning; only 16 tokens are listed, warnings first. See [tokens](api.md#tokens).
	MoreTokens = define("more-tokens", "tokens/expiry", warning, api.PageTokens,
		"tokens", "`lunarctl token list` shows all of them")
	// Console administrators can admit nodes. See [browser setup](../setup.md#turn-browser-setup-off).
	BrowserSetupOn = define("browser-setup-on", "web/setup", notice, api.PageCluster,
		"cluster", "after the last node has joined, run `lunarctl web setup off`")
	// The remote API (`api`) or the console (`web`) is enabled but cannot listen. See [ports](../install.md#ports).
	ListenerDown = define("listener-down", "node/{name}/listener/{id}", warning, api.PageSettings,
		"{name}", "remove the cause, or change {id}.address in the configuration; lunard keeps trying")
)

// Schedules. They share a key, since a schedule has one alert at a time.
var (
	// A run failed, ended with a warning, or is being retried.
	// See [troubleshooting](../troubleshooting.md#backups-and-schedules).
	ScheduleFailed = define("schedule-failed", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", "remove the cause, then: lunarctl schedule run {name}")
	// A run is still in progress when the next run is due. See [scheduled runs](backup.md#scheduled-runs).
	ScheduleOverrun = define("schedule-overrun", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", runLessOften+"; to cancel the run: lunarctl schedule pause {name}")
	// The last run was still in progress when the next run was due. See [scheduled runs](backup.md#scheduled-runs).
	ScheduleSlow = define("schedule-slow", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", runLessOften)
	// A schedule's volume has been ejected. See [ejected volumes](../volumes.md#add-an-ejected-volume).
	ScheduleNoVolume = define("schedule-no-volume", "schedule/{name}", warning, api.PageVolumes,
		"schedule {name}", "add the volume again, or pause the schedule, or: lunarctl schedule set {name} --source VOLUME")
	// A schedule is paused because its volume's disk was replaced. See [lost disks](../recovery.md#a-disk-is-lost).
	ScheduleAwaitsRestore = define("schedule-awaits-restore", "schedule/{name}", warning, api.PageVolumes,
		"schedule {name}", "restore the volume's images, then: lunarctl schedule resume {name}")
	// A schedule [saves the database](../schedules.md#save-the-database) in clear text, and nobody has chosen that.
	ScheduleUnencrypted = define("schedule-unencrypted", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", "run `lunarctl schedule set {name} --encrypt`, and delete the clear copies after its next "+
			"run; if only root can read the destination: lunarctl schedule set {name} --unencrypted")
	// Runs were missed. See [scheduled runs](backup.md#scheduled-runs).
	ScheduleMissed = define("schedule-missed", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", "look for an outage, a wrong clock or a long run: lunarctl log; to end this alert "+
			"now: lunarctl schedule run {name}")
)

// Backups. The ID stands for a volume and a destination.
var (
	// A `backup run` skipped images; the problem clears when a run to that destination has saved the same images, or
	// the whole volume. See [troubleshooting](../troubleshooting.md#backups-and-schedules).
	BackupIncomplete = define("backup-incomplete", "backup/{id}/incomplete", warning, api.PageBackups,
		"{name}",
		"remove the cause, then run the backup again; `lunarctl volume repair {name}` repairs a damaged volume")
	// An image's newest copy at a destination is damaged; the problem clears when a run has replaced the copy.
	// See [damage](backup.md#damage).
	BackupDamaged = define("backup-damaged", "backup/{id}/damaged", warning, api.PageBackups,
		"{name}", "check the destination's disk, then run the backup again: it copies those images in full")
)

// The backups of a volume's images. The ID is a schedule's name. All keys begin with that of BackupUncovered.
var (
	// The newest good backup of an image is [too old](../schedules.md#images-without-a-recent-backup) for the schedule
	// that `{id}` names.
	BackupOld = define("backup-old", "volume/{name}/backup/{id}", warning, api.PageBackups,
		"{name}", "`lunarctl schedule show {id}` shows the cause; fix it, then: lunarctl schedule run {id}")
	// The newest good backup of an image is too old, and its schedule is paused.
	// See [backup coverage](../schedules.md#images-without-a-recent-backup).
	BackupOldPaused = define("backup-old-paused", "volume/{name}/backup/{id}", warning, api.PageBackups,
		"{name}", "resume the schedule with `lunarctl schedule resume {id}` and run it, or delete it if these "+
			"backups are no longer needed")
	// The backup schedules of a volume do not cover a mapped image.
	// See [backup coverage](../schedules.md#images-without-a-recent-backup).
	BackupUncovered = define("backup-uncovered", "volume/{name}/backup", warning, api.PageBackups,
		"{name}",
		"add the images to a schedule, or exempt those that need no backup: lunarctl backup exempt {name}/PATH")
)

// Replicas. Those with one key are stages of one trouble, which makes one alert.
var (
	// This site has the images, but the other site has taken over, or this site's volume was replaced or rolled back.
	// See [returning sites](../replication.md#when-the-old-site-returns).
	ReplicaStale = define("replica-stale", "replica/{name}", critical, api.PageReplicas,
		"replica {name}",
		"`lunarctl replica show {name}` shows how to make this site the standby, or keep it as the primary")
	// In strict mode, a node keeps the LUNs unavailable until the other site answers.
	// See [strict mode](replication.md#strict-mode).
	ReplicaWaiting = define("replica-waiting", "replica/{name}", critical, api.PageReplicas,
		"replica {name}", "restore the link; or, if the other site has not taken over: lunarctl replica confirm {name}")
	// The primary's LUN or machine has changed, or it was adopted, so it has stopped sending.
	// See [restored primaries](replication.md#cloned-or-restored-primaries).
	ReplicaDisplaced = define("replica-displaced", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "if this site is the only primary, and not a copy: lunarctl replica confirm {name}")
	// A failover or release has started but cannot finish. See [troubleshooting](../troubleshooting.md#replication).
	ReplicaHalfway = define("replica-halfway", "replica/{name}", critical, api.PageReplicas,
		"replica {name}",
		"remove the cause, and the operation resumes; `lunarctl replica show {name}` shows the details")
	// Both sites are standbys. See [failover](../replication.md#planned-failover).
	ReplicaNoPrimary = define("replica-no-primary", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "run at the site that should become the primary: lunarctl replica failover {name}")
	// A point cannot be taken or sent, or the other site does not answer.
	// See [troubleshooting](../troubleshooting.md#replication).
	ReplicaFailing = define("replica-failing", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "remove the cause; at the primary, `lunarctl replica run {name}` retries immediately")
	// The newest point at the standby is older than two intervals plus five minutes, or is not from the current
	// primary. See [RPO](../replication.md#monitor-the-rpo).
	ReplicaBehind = define("replica-behind", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "check the link, and at the primary: lunarctl replica show {name}")
	// A replica is paused. See [RPO](../replication.md#monitor-the-rpo).
	ReplicaPaused = define("replica-paused", "replica/{name}", notice, api.PageReplicas,
		"replica {name}", "lunarctl replica resume {name}")
	// The standby has no point yet, or the first copy of a new image is incomplete.
	// See [RPO](../replication.md#monitor-the-rpo).
	ReplicaFirstCopy = define("replica-first-copy", "replica/{name}", notice, api.PageReplicas,
		"replica {name}", "`lunarctl replica show {name}` shows the progress")
	// A failover to this site would be refused, for example because a path or LUN number is in use.
	// See [troubleshooting](../troubleshooting.md#replication).
	ReplicaBlocked = define("replica-blocked", "replica/{name}/failover", warning, api.PageReplicas,
		"replica {name}", "remove the cause; this is checked again within two minutes")
	// The last point was taken without a hook, or lacks a source or a target.
	// See [troubleshooting](../troubleshooting.md#replication).
	ReplicaIncomplete = define("replica-incomplete", "replica/{name}/point", warning, api.PageReplicas,
		"replica {name}",
		"remove the cause, and the next point clears this alert; `lunarctl replica show {name}` shows the details")
	// A point has lost a LUN, or at least half of its images. The standby has pinned the point before it.
	// See [retention](replication.md#point-retention).
	ReplicaLost = define("replica-lost", "replica/{name}/lost/{id}", warning, api.PageReplicas,
		"replica {name}", "if the change was intended: lunarctl replica unpin {name} {id}")
	// Images without a LUN have left a replica. The standby has pinned their last point.
	// See [retention](replication.md#point-retention).
	ReplicaDeleted = define("replica-deleted", "replica/{name}/deleted/{id}", notice, api.PageReplicas,
		"replica {name}", "to free its space now: lunarctl replica unpin {name} {id}")
	// A mapped image is in no replica, although other images of its volume or target are replicated.
	// See [replicas](../replication.md#create-a-replica).
	ReplicaUncovered = define("replica-uncovered", "replica-uncovered", notice, api.PageReplicas,
		"replicas", "to include it in failovers: lunarctl replica set NAME --source VOLUME/PATH")
	// Within the last day, the primary has deleted points early so that hosts can write.
	// See [retention](replication.md#point-retention).
	ReplicaSpace = define("replica-space", "replica/{name}/space", notice, api.PageReplicas,
		"replica {name}", "grow the volume, or shorten the retention: lunarctl replica set {name} --keep RETENTION")
	// A verification has found different or unreadable data. See [verification](../replication.md#verify-the-copy).
	ReplicaCorrupt = define("replica-corrupt", "replica/{name}/verify", warning, api.PageReplicas,
		"replica {name}", "check the guest's data and both arrays; a clean `lunarctl replica verify {name}` clears this")
	// The standby has pinned a point that differs from the primary's copy. Either copy may be corrupt.
	// See [verification](../replication.md#verify-the-copy).
	ReplicaMismatch = define("replica-mismatch", "replica/{name}/mismatch/{id}", warning, api.PageReplicas,
		"replica {name}", "if the primary's data is good: lunarctl replica unpin {name} {id}; "+
			"otherwise recover it with `lunarctl replica test {name} --point {id}`")
	// A volume has points of a replica that cannot be adopted. See [adoption](replication.md#adoption).
	ReplicaLeftover = define("replica-leftover", "replica-leftover/{id}", warning, api.PageVolumes,
		"{name}", "remove the cause; or, to free their space: lunarctl replica delete ID --force")
	// A replica has [unverified points](storage.md#unverified-snapshots), which may be intact and never expire.
	ReplicaUnverified = define("replica-unverified", "replica/{name}/unverified", warning, api.PageReplicas,
		"replica {name}", "`lunarctl replica show {name}` shows them; to check one: lunarctl replica test {name} "+
			"--point POINT --unverified")
	// A point may have writes that exist nowhere else, and never expires.
	// See [unreplicated writes](../replication.md#recover-unreplicated-writes).
	ReplicaDiverged = define("replica-diverged", "replica/{name}/diverged", notice, api.PageReplicas,
		"replica {name}", "`lunarctl replica test {name} --point POINT` presents a point to a host, and `lunarctl "+
			"replica delete {name} --point POINT --force` frees its space")
)

// Alerts. Only a ChannelFailing shows in a status; the others go to the channels alone.
var (
	// An alert channel cannot deliver messages. See [troubleshooting](../troubleshooting.md#no-alert-arrives).
	ChannelFailing = define("channel-failing", "alerts/channel/{name}", warning, api.PageAlerts,
		"alerts", "test the channel with `lunarctl alert test {name}`; to change its settings, add it again")
	// Alert only: `lunarctl alert test`. See [alerts](../monitor.md#alerts).
	ChannelTest = define("channel-test", "alerts/test", notice, api.PageAlerts,
		"alerts", "")
	// Alert only: counts the problems beyond 64, and has their highest severity. See [alerts](../monitor.md#alerts).
	MoreProblems = define("more-problems", "alerts/more", warning, api.PageCluster,
		"cluster", DefaultAdvice)
	// Alerts and metrics only: the node's status check has timed out.
	// See [troubleshooting](../troubleshooting.md#nodes).
	StatusHangs = define("status-hangs", "alerts/status", critical, api.PageCluster,
		"{name}", "`journalctl -u lunard` on that node may show what hangs")
	// Alert only: a standalone node cannot use its database. See [state disks](cluster.md#state-disk-failures).
	DatabaseLostAlone = define("database-lost-alone", "database/{name}", critical, api.PageCluster,
		"cluster", "check the disk of the state directory; `journalctl -u lunard` has the details")
	// Alert only: a member cannot use the cluster's database. See [node failures](../recovery.md#a-node-fails).
	DatabaseLost = define("database-lost", "database/{name}", critical, api.PageCluster,
		"cluster", "quorum requires a majority of the voters to be up and able to reach each other: start the "+
			"other nodes, and check their network and state directories; `lunarctl cluster status` shows "+
			"the members")
)

// Parts of a status that cannot be read.
var (
	// The cluster's state cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	ClusterUnknown = define("cluster-unknown", "error/cluster", critical, api.PageCluster, "cluster", "")
	// The nodes cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	NodesUnknown = define("nodes-unknown", "error/nodes", critical, api.PageCluster, "nodes", "")
	// The networks cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	NetworksUnknown = define("networks-unknown", "error/networks", critical, api.PageCluster, "networks", "")
	// The volumes cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	VolumesUnknown = define("volumes-unknown", "error/volumes", critical, api.PageVolumes, "volumes", "")
	// The images cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	ImagesUnknown = define("images-unknown", "error/images", critical, api.PageImages, "images", "")
	// The targets cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	TargetsUnknown = define("targets-unknown", "error/targets", critical, api.PageTargets, "targets", "")
	// The sessions cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	SessionsUnknown = define("sessions-unknown", "error/sessions", critical, api.PageTargets, "sessions", "")
	// The ages of the backups cannot be read. See [troubleshooting](../troubleshooting.md#backups-and-schedules).
	BackupsUnknown = define("backups-unknown", "error/backups", warning, api.PageEvents, "backups", "")
	// The stored alerts cannot be read. See [troubleshooting](../troubleshooting.md#nodes).
	AlertsUnknown = define("alerts-unknown", "error/alerts", warning, api.PageCluster, "cluster", "")
)

// LimitQueueing is the advice of EndlessQueue, and of the refusal that prevents that problem.
const LimitQueueing = "write 150 to /sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs there, and " +
	"keep that module option in /etc/modprobe.d; on a hypervisor, instead set no_path_retry fail for the LUN's " +
	"WWID in /etc/multipath.conf, and run multipathd reconfigure"
