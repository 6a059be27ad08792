package problemkind

// Impacts that several kinds share.
const (
	noDatabase    = "the node cannot change the configuration, and host I/O through it may stop"
	fewerNetworks = "cluster traffic has less redundancy, and a node without another network is isolated"
	slowFencing   = "a failover may take longer, or wait for an administrator"
	noVolumeIO    = "hosts cannot use the volume's images through the affected node"
	noSpace       = "once the volume is full, writes that need new space fail, and VMs may stop"
	fewerSANPaths = "the node has less redundancy; without any path, its I/O is redirected and slower"
	fewerPaths    = "a host that loses its remaining paths loses its disks"
	expiryAhead   = "connections that verify the certificate will fail after it expires"
	expiryPassed  = "new connections that verify the certificate fail"
	tokenExpiry   = "clients cannot use the API with an expired token"
	skippedRuns   = "snapshots, backups or checks run less often than planned"
	noRuns        = "the schedule does not protect any image"
	oldBackup     = "a restore would lose more changes than the schedule allows for"
	oldReplica    = "an unplanned failover would lose all writes since the standby's newest point"
	corruptCopy   = "the images at one of the sites may be corrupt"
	oneCopy       = "if the remaining copy's node fails, the volume stops; if its disk fails, data is lost"
	unmonitored   = "other problems may go unreported"
)

// impacts states the consequence of each kind that can become an alert. Notices have no impact.
var impacts = map[*Kind]string{
	ClusterDatabase:    noDatabase,
	ClusterAdvice:      "the cluster database is at risk, and volumes need it to stay online",
	UpdateStopped:      "the remaining nodes are not updated, and a node may stay in maintenance mode",
	NodeDown:           "the cluster has less redundancy, and hosts lose any paths through this node",
	NodeAwaited:        "the affected volumes stay offline during the wait",
	FenceAgentMissing:  slowFencing,
	FenceDeviceFailing: slowFencing,
	EndlessQueue:       "if a machine dies, the failover waits until that machine returns",
	LimitReached:       "work beyond the limit is delayed, refused or dropped",
	NetworkDown:        fewerNetworks,
	NetworkMTU:         fewerNetworks,
	NetworkNoIPv6:      fewerNetworks,
	NetworkRolledBack:  "the node uses its previous network settings",
	NetworkNotApplied:  "hosts and other nodes may not reach the node at its configured addresses",
	NodeNoNetwork:      "cluster traffic to the node depends on a fallback route",

	VolumeUnavailable:      noVolumeIO,
	VolumeUnavailableCause: noVolumeIO,
	VolumeAlarm:            "host I/O to the volume may wait or fail",
	VolumeCause:            "host I/O through the affected node is slower, waits or fails",
	VolumeLow:              noSpace,
	VolumeLowGrowable:      noSpace,
	VolumeFull:             noSpace,
	VolumeFullGrowable:     noSpace,
	VolumeFilling:          noSpace,
	SetupWaiting:           "these hooks and schedules do not run, so backups may be missing or only crash-consistent",
	AutoGrowFailed:         "the LUN's additional space cannot be used",

	MirrorWaiting:    "hosts cannot use the volume's images",
	MirrorDegraded:   oneCopy,
	MirrorResyncing:  oneCopy,
	MirrorDiskFailed: oneCopy,
	MirrorOneCopy:    oneCopy,
	MirrorDiffers:    "hosts may read different data after a failover",
	MirrorUnreadable: "reads of these blocks fail, in hosts and in backups; the rest of the volume works",
	MirrorReadErrors: "the disk may be wearing out, and a sector is lost if no other copy can read it",

	MirrorReplacementFailed: "the copy stays on its old disk",
	MirrorResyncStopped:     "the copy stays unusable, so it does not protect the volume",

	SnapshotUnverified: "these snapshots are used only on request, and take space until you delete them",
	ReplicaUnverified:  "these points are used only on request, and take space until you delete them",

	ImageLoading:     "the VM that uses the image may stall",
	HandoverWaiting:  "the volume stays on its current coordinator, which also delays a drain",
	SnapshotStalled:  "writes to the image may fail",
	SnapshotDamaged:  "these snapshots cannot be restored, cloned or backed up",
	ImagesRecovered:  "hosts cannot use these images, and they are not backed up or replicated",
	NodeTooOld:       "hosts cannot use any disk through this node",
	MoveFailed:       "the image remains on its original volume",
	MoveWaiting:      "the image takes space on both volumes until the move ends",
	TargetClosed:     "hosts that reconnect lose the target's disks",
	TargetOpen:       "any host on the network can read and overwrite the target's disks",
	TargetForeignLUN: "hosts that the token has allowed can read and overwrite that disk",
	LUNUnavailable:   "hosts cannot use this disk through this node",
	SessionsSilent:   "the lists of sessions and host paths are incomplete",

	SnapshotUnreadable: "reads of the affected blocks fail, also in clones of these snapshots",

	SANPaths:      fewerSANPaths,
	SANPortal:     fewerSANPaths,
	HostPaths:     fewerPaths,
	MoreHostPaths: fewerPaths,

	CertificateExpiring: expiryAhead,
	CertificateExpired:  expiryPassed,
	CertificateUnusable: "the service that uses the certificate may be unavailable after a restart",
	AuthorityExpiring:   expiryAhead,
	AuthorityExpired:    expiryPassed,
	TokenExpiring:       tokenExpiry,
	TokenExpired:        tokenExpiry,
	MoreTokens:          tokenExpiry,
	ListenerDown:        "clients cannot reach this service on the node; host I/O is not affected",

	ScheduleFailed:        "the latest snapshot, backup or check may be missing or incomplete",
	ScheduleOverrun:       skippedRuns,
	ScheduleSlow:          skippedRuns,
	ScheduleMissed:        skippedRuns,
	ScheduleUnencrypted:   "anyone who reads the destination can take over the cluster",
	ScheduleNoVolume:      noRuns,
	ScheduleAwaitsRestore: noRuns,

	BackupIncomplete: "the skipped images can be restored only from earlier backups, if any",
	BackupDamaged:    "restores that need the damaged files fail",
	BackupOld:        oldBackup,
	BackupOldPaused:  oldBackup,
	BackupUncovered:  "these images may be unrecoverable if the volume is lost",

	ReplicaStale:      "writes at this site are not replicated, and hosts may lose the replica's disks",
	ReplicaWaiting:    "hosts cannot use the replica's disks through the affected node",
	ReplicaDisplaced:  oldReplica,
	ReplicaHalfway:    "hosts may be unable to use the replica's disks at either site",
	ReplicaNoPrimary:  "hosts cannot use the replica's disks at either site",
	ReplicaFailing:    oldReplica,
	ReplicaBehind:     oldReplica,
	ReplicaBlocked:    "disaster recovery at this site would be delayed",
	ReplicaIncomplete: "after a failover, disks may be missing or only crash-consistent",
	ReplicaLost:       "after a failover, these disks would be missing or unmapped",
	ReplicaCorrupt:    corruptCopy,
	ReplicaMismatch:   corruptCopy,
	ReplicaLeftover:   "the points take space, but cannot be used for a failover",

	ChannelFailing:    "the channel's recipients are not notified of problems",
	MoreProblems:      "these problems get no alerts of their own",
	StatusHangs:       unmonitored,
	DatabaseLostAlone: noDatabase,
	DatabaseLost:      noDatabase,

	ClusterUnknown:  unmonitored,
	NodesUnknown:    unmonitored,
	NetworksUnknown: unmonitored,
	VolumesUnknown:  unmonitored,
	ImagesUnknown:   unmonitored,
	TargetsUnknown:  unmonitored,
	SessionsUnknown: unmonitored,
	BackupsUnknown:  unmonitored,
	AlertsUnknown:   unmonitored,
}
