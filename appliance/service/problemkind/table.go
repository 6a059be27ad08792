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
const DefaultAdvice = "`lunarctl status` shows the present state, `lunarctl log` what led to it"

// Advice that several kinds share.
const (
	readVolumeLog = "`lunarctl log --volume {name}` tells what happened"
	makeRoom      = "delete images or snapshots, or move some with `lunarctl image move {name}/PATH VOLUME`, " +
		"or enlarge the LUN and run `lunarctl volume grow {name}`"
	useRoom      = "`lunarctl volume grow {name}` uses the rest of its LUN"
	writesFail   = ": writes fail when it is full"
	runLessOften = "run it less often: lunarctl schedule set {name} --when TIMES"

	repairSANPaths = "check the node's cables, switch ports and array ports; if the paths were removed on purpose: " +
		"lunarctl node forget-paths {name}"
	repairSANPortal = "the login is retried; `lunarctl node san show --node {name}` shows each portal"
	renewToken      = "give its client a new token from `lunarctl token create {name} --role ROLE --replace`, " +
		"or if it is no longer needed: lunarctl token revoke {name}"
)

// The cluster, its nodes and its networks.
var (
	ClusterDatabase = define("cluster-database", "cluster/database", critical, api.PageCluster,
		"cluster", "`lunarctl cluster status` shows the members")
	ClusterAdvice = define("cluster-advice", "cluster/{id}", warning, api.PageCluster,
		"cluster", "")
	UpdateRunning = define("update-running", "update/rolling", notice, api.PageCluster,
		"cluster", "`lunarctl update status` shows its progress")
	UpdateStopped = define("update-stopped", "update/rolling", warning, api.PageCluster,
		"cluster", "remove the cause and run `lunarctl update resume`, or run `lunarctl update cancel`")
	NodeDown = define("node-down", "node/{name}/down", critical, api.PageCluster,
		"{name}", "start its lunard, or `lunarctl node evict {name}` when it is gone for good")
	NodeAwaited = define("node-awaited", "node/{name}/awaited", critical, api.PageCluster,
		"{name}", "start it, or end the wait now: lunarctl node fence {name}")
	NodeDrained = define("node-drained", "node/{name}/drained", notice, api.PageCluster,
		"{name}", "`lunarctl node resume {name}` lets it coordinate volumes again")
	NodeMaintenance = define("node-maintenance", "node/{name}/drained", notice, api.PageCluster,
		"{name}", "start it and run `lunarctl node resume {name}`; this becomes an alert a day after the last drain")
	FenceAgentMissing = define("fence-agent-missing", "node/{name}/fence-agent", warning, api.PageCluster,
		"{name}", "give each missing node a device with `lunarctl node fence-device set`, "+
			"or add it to fence.devices in lunard.toml on {name} and restart lunard")
	FenceDeviceFailing = define("fence-device-failing", "node/{name}/fence-device/{id}", warning, api.PageCluster,
		"{name}", "repair the BMC or set the device again; then run `lunarctl node fence-device test {id}`")
	NodeLeaving = define("node-leaving", "node/{name}/leaving", notice, api.PageCluster,
		"{name}", "")
	LimitReached = define("limit-reached", "node/{name}/limit/{id}", warning, api.PageCluster,
		"{name}", "") // each bound brings its own advice
	NetworkDown = define("network-down", "network/{name}", warning, api.PageCluster,
		"{name}", "check its cables and its switch; `lunarctl trace heartbeat` shows who is not heard")
	NetworkMTU = define("network-mtu", "network/{name}", warning, api.PageCluster,
		"{name}", "raise the MTU of the switch ports between the nodes, or lower that of the nodes' interfaces")
	NetworkNoIPv6 = define("network-no-ipv6", "network/{name}", warning, api.PageCluster,
		"{name}", "enable IPv6 there (link-local addresses are enough), or run `lunarctl network set {name} --role none`")
	NetworkRolledBack = define("network-rolled-back", "node/{name}/network-change", warning, api.PageCluster,
		"{name}", "check `lunarctl node network show {name}`, then repeat the change and confirm it")
	NetworkNotApplied = define("network-not-applied", "node/{name}/network-settings", warning, api.PageCluster,
		"{name}", "check `lunarctl node network show {name}`, then repair the interface or change the settings")
	NodeNoNetwork = define("node-no-network", "node/{name}/network", warning, api.PageCluster,
		"{name}", "give the nodes addresses in one subnet; `lunarctl network list` shows them")
)

// Volumes. The two kinds for a cause take their advice from the api.Cause.
var (
	NoVolume = define("no-volume", "volumes/none", notice, api.PageVolumes,
		"volumes", "lunarctl volume add /dev/disk/by-id/DISK --name Volume1 --format xfs")
	VolumeUnavailable = define("volume-unavailable", "volume/{name}/access", critical, api.PageVolumes,
		"{name}", readVolumeLog)
	VolumeAlarm = define("volume-alarm", "volume/{name}/access", warning, api.PageVolumes,
		"{name}", readVolumeLog)
	VolumeCause = define("volume-cause", "volume/{name}/access/{id}", warning, api.PageVolumes,
		"{name}", "")
	VolumeUnavailableCause = define("volume-unavailable-cause", "volume/{name}/access/{id}", critical, api.PageVolumes,
		"{name}", "")
	VolumeLow = define("volume-low", "volume/{name}/space", warning, api.PageVolumes,
		"{name}", makeRoom)
	VolumeLowGrowable = define("volume-low-growable", "volume/{name}/space", warning, api.PageVolumes,
		"{name}", useRoom)
	VolumeFull = define("volume-full", "volume/{name}/space", critical, api.PageVolumes,
		"{name}", makeRoom+writesFail)
	VolumeFullGrowable = define("volume-full-growable", "volume/{name}/space", critical, api.PageVolumes,
		"{name}", useRoom+writesFail)
	VolumeGrowable = define("volume-growable", "volume/{name}/growable", notice, api.PageVolumes,
		"{name}", useRoom)
	SetupWaiting = define("setup-waiting", "waiting/{name}", warning, api.PageVolumes,
		"{name}", "`lunarctl volume approve {name}` shows and approves them")
	AutoGrowFailed = define("auto-grow-failed", "auto-grow/{id}", warning, api.PageVolumes,
		"{name}", "`lunarctl volume grow {name}` tries again at once")
)

// Images, targets and sessions.
var (
	ImagesOverpromised = define("images-overpromised", "images/promised", notice, api.PageImages,
		"images", "watch the free space: thin images fill a volume as guests write")
	ImageLoading = define("image-loading", "node/{name}/loading/{id}", warning, api.PageImages,
		"{id}", "wait; to shorten the next such wait: lunarctl volume repair VOLUME --no-check --defragment {id}")
	HandoverWaiting = define("handover-waiting", "node/{name}/handover/{id}", warning, api.PageVolumes,
		"{id}", "wait; hosts are served meanwhile")
	SnapshotStalled = define("snapshot-stalled", "volume/{name}/snapshot/{id}", critical, api.PageImages,
		"{name}", "make room on the volume, or: lunarctl snapshot delete {name}@{id} --force")
	SnapshotDamaged = define("snapshot-damaged", "snapshots/{name}/damaged", warning, api.PageImages,
		"{name}", "`lunarctl snapshot list {name}` shows them; delete each: lunarctl snapshot delete {name}/PATH@NAME --force")
	NodeTooOld = define("node-too-old", "snapshots/{name}/node/{id}", critical, api.PageVolumes,
		"{name}", "upgrade node {id}, or: lunarctl snapshot convert {name}")
	MoveFailed = define("move-failed", "moves/{name}/failed", warning, api.PageImages,
		"{name}", "`lunarctl image moves {name}` tells why; repeat it, or: lunarctl image move {name}/PATH --cancel")
	MoveWaiting = define("move-waiting", "moves/{name}/waiting", warning, api.PageImages,
		"{name}", "remove the cause, and it goes on; or stop it: lunarctl image move {name}/PATH --cancel")
	TargetClosed = define("target-closed", "targets/login", critical, api.PageTarget,
		"{target}", "`lunarctl target show {target}` shows its settings")
	TargetOpen = define("target-open", "targets/open", notice, api.PageTarget,
		"{target}", "lunarctl target allow {target} INITIATOR-IQN")
	LUNUnavailable = define("lun-unavailable", "volume/{name}/luns", critical, api.PageTarget,
		"{target}", readVolumeLog)
	SessionsSilent = define("sessions-silent", "sessions/silent", warning, api.PageTargets,
		"sessions", "")
)

// Lost redundancy. The name of a host is its initiator name.
var (
	SANPaths = define("san-paths", "node/{name}/san-paths", warning, api.PageVolumes,
		"{name}", repairSANPaths)
	SANPathsDrained = define("san-paths-drained", "node/{name}/san-paths", notice, api.PageVolumes,
		"{name}", repairSANPaths)
	SANPortal = define("san-portal", "node/{name}/san-portal", warning, api.PageCluster,
		"{name}", repairSANPortal)
	SANPortalDrained = define("san-portal-drained", "node/{name}/san-portal", notice, api.PageCluster,
		"{name}", repairSANPortal)
	HostPaths = define("host-paths", "host/{name}/paths", warning, api.PageTargets,
		"{name}", "check the host's network and log it in again; if the paths were removed on purpose: "+
			"lunarctl host forget-paths INITIATOR")
	MoreHostPaths = define("more-host-paths", "hosts/paths", warning, api.PageTargets,
		"hosts", "`lunarctl host list` shows all of them")
)

// Certificates, tokens and listeners. An expiring or expired certificate brings its own advice.
var (
	CertificateExpiring = define("certificate-expiring", "node/{name}/certificate/{id}", warning, api.PageSettings,
		"{name}", "")
	CertificateExpired = define("certificate-expired", "node/{name}/certificate/{id}", critical, api.PageSettings,
		"{name}", "")
	CertificateUnusable = define("certificate-unusable", "node/{name}/certificate/{id}", warning, api.PageSettings,
		"{name}", "repair the files that {id} names; lunard cannot load them at its next start")
	AuthorityExpiring = define("authority-expiring", "authority/{name}", warning, api.PageSettings,
		"{name}", "")
	AuthorityExpired = define("authority-expired", "authority/{name}", critical, api.PageSettings,
		"{name}", "")
	TokenShortLived = define("token-short-lived", "token/{name}", notice, api.PageTokens,
		"token {name}", renewToken)
	TokenExpiring = define("token-expiring", "token/{name}", warning, api.PageTokens,
		"token {name}", renewToken)
	TokenExpired = define("token-expired", "token/{name}", warning, api.PageTokens,
		"token {name}", renewToken)
	TokenLapsed = define("token-lapsed", "token/{name}", notice, api.PageTokens,
		"token {name}", renewToken)
	MoreTokens = define("more-tokens", "tokens/expiry", warning, api.PageTokens,
		"tokens", "`lunarctl token list` shows all of them")
	ListenerDown = define("listener-down", "node/{name}/listener/{id}", warning, api.PageSettings,
		"{name}", "remove the cause, or change {id}.address in the configuration; lunard keeps trying")
)

// Schedules. They share a key, since a schedule has one alert at a time.
var (
	ScheduleFailed = define("schedule-failed", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", "remove the cause, then: lunarctl schedule run {name}")
	ScheduleOverrun = define("schedule-overrun", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", runLessOften+"; to cancel the run: lunarctl schedule pause {name}")
	ScheduleSlow = define("schedule-slow", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", runLessOften)
	ScheduleNoVolume = define("schedule-no-volume", "schedule/{name}", warning, api.PageVolumes,
		"schedule {name}", "add the volume again, or pause the schedule, or: lunarctl schedule set {name} --source VOLUME")
	ScheduleAwaitsRestore = define("schedule-awaits-restore", "schedule/{name}", warning, api.PageVolumes,
		"schedule {name}", "restore the volume's images, then: lunarctl schedule resume {name}")
	ScheduleMissed = define("schedule-missed", "schedule/{name}", warning, api.PageBackups,
		"schedule {name}", "look for an outage, a wrong clock or a long run: lunarctl log; "+
			"to end this alert now: lunarctl schedule run {name}")
)

// Backups. The ID stands for a volume and a destination.
var (
	BackupIncomplete = define("backup-incomplete", "backup/{id}/incomplete", warning, api.PageBackups,
		"{name}", "remove the cause, then run the backup again; `lunarctl volume repair {name}` mends a damaged volume")
	BackupDamaged = define("backup-damaged", "backup/{id}/damaged", warning, api.PageBackups,
		"{name}", "check the destination's disk, then run the backup again: it copies those images in full")
)

// The backups of a volume's images. The ID is a schedule's name. All keys begin with that of BackupUncovered.
var (
	BackupOld = define("backup-old", "volume/{name}/backup/{id}", warning, api.PageBackups,
		"{name}", "`lunarctl schedule show {id}` tells why; then: lunarctl schedule run {id}")
	BackupOldPaused = define("backup-old-paused", "volume/{name}/backup/{id}", warning, api.PageBackups,
		"{name}", "`lunarctl schedule resume {id}` and run it, or delete it if these backups are given up")
	BackupUncovered = define("backup-uncovered", "volume/{name}/backup", warning, api.PageBackups,
		"{name}", "add them to a schedule, or say that one needs none: lunarctl backup exempt {name}/PATH")
)

// Replicas. Those with one key are stages of one trouble, which makes one alert.
var (
	ReplicaStale = define("replica-stale", "replica/{name}", critical, api.PageReplicas,
		"replica {name}", "`lunarctl replica show {name}` tells how to follow the other site, or to go on from here")
	ReplicaWaiting = define("replica-waiting", "replica/{name}", critical, api.PageReplicas,
		"replica {name}", "restore the link; or, if the other site has not taken over: lunarctl replica confirm {name}")
	ReplicaDisplaced = define("replica-displaced", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "if this site is the only primary, and not a copy: lunarctl replica confirm {name}")
	ReplicaHalfway = define("replica-halfway", "replica/{name}", critical, api.PageReplicas,
		"replica {name}", "remove the cause, and it goes on; `lunarctl replica show {name}` tells more")
	ReplicaNoPrimary = define("replica-no-primary", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "at the site that is to have the images: lunarctl replica failover {name}")
	ReplicaFailing = define("replica-failing", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "remove the cause; at the primary, `lunarctl replica run {name}` tries again at once")
	ReplicaBehind = define("replica-behind", "replica/{name}", warning, api.PageReplicas,
		"replica {name}", "check the link, and at the primary: lunarctl replica show {name}")
	ReplicaPaused = define("replica-paused", "replica/{name}", notice, api.PageReplicas,
		"replica {name}", "lunarctl replica resume {name}")
	ReplicaFirstCopy = define("replica-first-copy", "replica/{name}", notice, api.PageReplicas,
		"replica {name}", "`lunarctl replica show {name}` tells how far it is")
	ReplicaBlocked = define("replica-blocked", "replica/{name}/failover", warning, api.PageReplicas,
		"replica {name}", "remove the cause; this is checked again within two minutes")
	ReplicaIncomplete = define("replica-incomplete", "replica/{name}/point", warning, api.PageReplicas,
		"replica {name}", "remove the cause, and the next point ends it; `lunarctl replica show {name}` tells more")
	ReplicaLeftover = define("replica-leftover", "replica-leftover/{id}", warning, api.PageVolumes,
		"{name}", "to free their space: lunarctl replica delete ID --force")
	ReplicaDiverged = define("replica-diverged", "replica/{name}/diverged", notice, api.PageReplicas,
		"replica {name}", "`lunarctl replica test {name} --point POINT` shows one to a host, "+
			"and `lunarctl replica delete {name} --point POINT --force` frees its space")
)

// Alerts. Only a ChannelFailing shows in a status; the others go to the channels alone.
var (
	ChannelFailing = define("channel-failing", "alerts/channel/{name}", warning, api.PageAlerts,
		"alerts", "`lunarctl alert test {name}` tries it now; adding it again changes its settings")
	ChannelTest = define("channel-test", "alerts/test", notice, api.PageAlerts,
		"alerts", "")
	MoreProblems = define("more-problems", "alerts/more", warning, api.PageCluster,
		"cluster", DefaultAdvice)
	StatusHangs = define("status-hangs", "alerts/status", critical, api.PageCluster,
		"{name}", "`journalctl -u lunard` on that node may show what hangs")
	DatabaseLostAlone = define("database-lost-alone", "database/{name}", critical, api.PageCluster,
		"cluster", "check the disk of the state directory; `journalctl -u lunard` has the details")
	DatabaseLost = define("database-lost", "database/{name}", critical, api.PageCluster,
		"cluster", "most voters must be up and reach each other: start the other nodes, and check their network and "+
			"state directories; `lunarctl cluster status` shows the members")
)

// Parts of a status that cannot be read.
var (
	ClusterUnknown  = define("cluster-unknown", "error/cluster", critical, api.PageCluster, "cluster", "")
	NodesUnknown    = define("nodes-unknown", "error/nodes", critical, api.PageCluster, "nodes", "")
	NetworksUnknown = define("networks-unknown", "error/networks", critical, api.PageCluster, "networks", "")
	VolumesUnknown  = define("volumes-unknown", "error/volumes", critical, api.PageVolumes, "volumes", "")
	ImagesUnknown   = define("images-unknown", "error/images", critical, api.PageImages, "images", "")
	TargetsUnknown  = define("targets-unknown", "error/targets", critical, api.PageTargets, "targets", "")
	SessionsUnknown = define("sessions-unknown", "error/sessions", critical, api.PageTargets, "sessions", "")
	BackupsUnknown  = define("backups-unknown", "error/backups", warning, api.PageEvents, "backups", "")
	AlertsUnknown   = define("alerts-unknown", "error/alerts", warning, api.PageCluster, "cluster", "")
)
