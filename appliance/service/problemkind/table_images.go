package problemkind

import "lunar/appliance/api"

// Images, targets and sessions.
var (
	// The total size of the images exceeds the capacity of the volumes. See [images](../volumes.md#manage-images).
	ImagesOverpromised = define("images-overpromised", "images/promised", notice, api.PageImages, clusterScope,
		"images", "", "watch the free space: thin images fill a volume as guests write")
	// An image's I/O waits while its coordinator [reads its extent map](cluster.md#fragmented-images-after-a-failover).
	ImageLoading = define("image-loading", "node/{name}/loading/{id}", warning, api.PageImages, clusterScope,
		"{id}", "the VM that uses the image may stall",
		"wait; to shorten this delay in the future: lunarctl volume repair VOLUME --no-check --defragment {id}")
	// A volume's move waits until its coordinator has [read an extent
	// map](cluster.md#fragmented-images-after-a-failover).
	HandoverWaiting = define("handover-waiting", "node/{name}/handover/{id}", warning, api.PageVolumes, clusterScope,
		"{id}", "the volume stays on its current coordinator, which also delays a drain",
		"wait; host I/O continues in the meantime")
	// A snapshot [cannot be finished](storage.md#unfinished-snapshots), as on a full volume; writes to its image may
	// fail.
	SnapshotStalled = define("snapshot-stalled", "volume/{name}/snapshot/{id}", critical, api.PageImages, clusterScope,
		"{name}", "writes to the image may fail",
		"free space on the volume, or: lunarctl snapshot delete {name}@{id} --force")
	// A volume has [damaged snapshots](storage.md#damaged-snapshots), which cannot be read.
	SnapshotDamaged = define("snapshot-damaged", "snapshots/{name}/damaged", warning, api.PageImages, clusterScope,
		"{name}", "these snapshots cannot be restored, cloned or backed up",
		"`lunarctl snapshot list {name}` shows them; delete each: lunarctl snapshot delete {name}/PATH@NAME --force")
	// The disk [cannot read](storage.md#bad-blocks) a part of some snapshots.
	SnapshotUnreadable = define("snapshot-unreadable", "snapshots/{name}/unreadable", warning, api.PageImages,
		clusterScope, "{name}", "reads of the affected blocks fail, also in clones of these snapshots",
		"check the disk of volume {name}, and take new snapshots and backups of the affected images")
	// A volume has [unverified snapshots](storage.md#unverified-snapshots), which may be intact and never expire.
	SnapshotUnverified = define("snapshot-unverified", "snapshots/{name}/unverified", warning, api.PageImages,
		clusterScope, "{name}", "these snapshots are used only on request, and take space until you delete them",
		"`lunarctl snapshot list {name}` shows them; to check or keep the content: lunarctl image clone "+
			"{name}/PATH@NAME {name}/NEWPATH --unverified")
	// A repair has moved images to lost+found. See [recovered images](../repair.md#recovered-images).
	ImagesRecovered = define("images-recovered", "recovered/{name}", warning, api.PageImages, clusterScope,
		"{name}", "hosts cannot use these images, and they are not backed up or replicated",
		"`lunarctl image recovered {name}` shows them; put them back: lunarctl image recover {name}")
	// A member last ran a release that is [too old](../upgrade.md#nodes-that-are-too-old) for the cluster.
	NodeTooOld = define("node-too-old", "node/{name}/too-old", critical, api.PageCluster, clusterScope,
		"{name}", "hosts cannot use any disk through this node",
		"upgrade node {name} to the release of the other nodes, or: lunarctl node evict {name}")
	// The [move](storage.md#failed-moves) of an image off a volume has failed within the last day, and was neither
	// retried nor canceled.
	MoveFailed = define("move-failed", "moves/{name}/failed", warning, api.PageImages, clusterScope,
		"{name}", "the image remains on its original volume",
		"`lunarctl image moves {name}` shows the cause; retry the move, or: lunarctl image move "+
			"{name}/PATH --cancel")
	// A move that is older than five minutes is making no progress. See [moves](../move.md#watch-or-cancel-a-move).
	MoveWaiting = define("move-waiting", "moves/{name}/waiting", warning, api.PageImages, clusterScope,
		"{name}", "the image takes space on both volumes until the move ends",
		"remove the cause, and the move resumes; or cancel it: lunarctl image move {name}/PATH --cancel")
	// No initiator can log in to a target. See [access rules](../connect.md#restrict-access).
	TargetClosed = define("target-closed", "targets/login", critical, api.PageTarget, clusterScope,
		"{target}", "hosts that reconnect lose the target's disks",
		"`lunarctl target show {target}` shows its settings")
	// Any initiator can log in to a target, and nobody has chosen that. See
	// [access rules](../connect.md#restrict-access).
	TargetOpen = define("target-open", "targets/open", warning, api.PageTarget, clusterScope,
		"{target}", "any host on the network can read and overwrite the target's disks",
		"admit only its current hosts: lunarctl target restrict {target}")
	// An administrator has allowed all initiators for a target. See [access rules](../connect.md#restrict-access).
	TargetAllowsAll = define("target-allows-all", "targets/all", notice, api.PageTarget, clusterScope,
		"{target}", "", "lunarctl target allow {target} INITIATOR-IQN")
	// A token for specific volumes has created a target, which has a LUN on another volume. See
	// [access rules](hosts.md#revoke-access).
	TargetForeignLUN = define("target-foreign-lun", "targets/foreign", warning, api.PageTarget, clusterScope,
		"{target}", "hosts that the token has allowed can read and overwrite that disk",
		"map the image to a target of your own instead; `lunarctl target show {target}` shows the hosts")
	// A LUN's image is unavailable. See [troubleshooting](../troubleshooting.md#hosts).
	LUNUnavailable = define("lun-unavailable", "volume/{name}/luns", critical, api.PageTarget, clusterScope,
		"{target}", "hosts cannot use this disk through this node", readVolumeLog)
	// A node does not report its sessions. See [troubleshooting](../troubleshooting.md#nodes).
	SessionsSilent = define("sessions-silent", "sessions/silent", warning, api.PageTargets, clusterScope,
		"sessions", "the lists of sessions and host paths are incomplete", "")
)

// Lost redundancy. The name of a host is its initiator name.
var (
	// A node has lost [SAN paths](../monitor.md#san-paths); one problem covers all its volumes.
	SANPaths = define("san-paths", "node/{name}/san-paths", warning, api.PageVolumes, nodeScope,
		"{name}", fewerSANPaths, repairSANPaths)
	// A drained node has lost SAN paths. See [SAN paths](../monitor.md#san-paths).
	SANPathsDrained = define("san-paths-drained", "node/{name}/san-paths", notice, api.PageVolumes, nodeScope,
		"{name}", "", repairSANPaths)
	// A node cannot log in at a [configured portal](../san.md#when-a-portal-fails).
	SANPortal = define("san-portal", "node/{name}/san-portal", warning, api.PageCluster, nodeScope,
		"{name}", fewerSANPaths, repairSANPortal)
	// A drained node cannot log in at a configured portal. See [portal failures](../san.md#when-a-portal-fails).
	SANPortalDrained = define("san-portal-drained", "node/{name}/san-portal", notice, api.PageCluster, nodeScope,
		"{name}", "", repairSANPortal)
	// A host has [lost paths](../monitor.md#host-paths) but is still connected.
	HostPaths = define("host-paths", "host/{name}/paths", warning, api.PageTargets, clusterScope,
		"{name}", fewerPaths, "check the host's network and log it in again; if the paths were removed on purpose: "+
			"lunarctl host forget-paths INITIATOR")
	// More than 16 hosts have lost paths. See [host paths](../monitor.md#host-paths).
	MoreHostPaths = define("more-host-paths", "hosts/paths", warning, api.PageTargets, clusterScope,
		"hosts", fewerPaths, "`lunarctl host list` shows all of them")
)
