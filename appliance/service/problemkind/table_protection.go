package problemkind

import "lunar/appliance/api"

// Schedules. They share a key, since a schedule has one alert at a time.
var (
	// A run failed, ended with a warning, or is being retried.
	// See [troubleshooting](../troubleshooting.md#backups-and-schedules).
	ScheduleFailed = define("schedule-failed", "schedule/{name}", warning, api.PageBackups, clusterScope,
		"schedule {name}", "the latest snapshot, backup or check may be missing or incomplete",
		"remove the cause, then: lunarctl schedule run {name}")
	// A run is still in progress when the next run is due. See [scheduled runs](backup.md#scheduled-runs).
	ScheduleOverrun = define("schedule-overrun", "schedule/{name}", warning, api.PageBackups, clusterScope,
		"schedule {name}", skippedRuns, runLessOften+"; to cancel the run: lunarctl schedule pause {name}")
	// The last run was still in progress when the next run was due. See [scheduled runs](backup.md#scheduled-runs).
	ScheduleSlow = define("schedule-slow", "schedule/{name}", warning, api.PageBackups, clusterScope,
		"schedule {name}", skippedRuns, runLessOften)
	// A schedule's volume has been ejected. See [ejected volumes](../volumes.md#add-an-ejected-volume).
	ScheduleNoVolume = define("schedule-no-volume", "schedule/{name}", warning, api.PageVolumes, clusterScope,
		"schedule {name}", noRuns,
		"add the volume again, or pause the schedule, or: lunarctl schedule set {name} --source VOLUME")
	// A schedule is paused because its volume's disk was replaced. See [lost disks](../recovery.md#a-disk-is-lost).
	ScheduleAwaitsRestore = define("schedule-awaits-restore", "schedule/{name}", warning, api.PageVolumes, clusterScope,
		"schedule {name}", noRuns, "restore the volume's images, then: lunarctl schedule resume {name}")
	// A schedule [saves the database](../schedules.md#save-the-database) in clear text, and nobody has chosen that.
	ScheduleUnencrypted = define("schedule-unencrypted", "schedule/{name}", warning, api.PageBackups, clusterScope,
		"schedule {name}", "anyone who reads the destination can take over the cluster",
		"run `lunarctl schedule set {name} --encrypt`, and delete the clear copies after its next "+
			"run; if only root can read the destination: lunarctl schedule set {name} --unencrypted")
	// Runs were missed. See [scheduled runs](backup.md#scheduled-runs).
	ScheduleMissed = define("schedule-missed", "schedule/{name}", warning, api.PageBackups, clusterScope,
		"schedule {name}", skippedRuns,
		"look for an outage, a wrong clock or a long run: lunarctl log; to end this alert "+
			"now: lunarctl schedule run {name}")
)

// Backups. The ID stands for a volume and a destination.
var (
	// A `backup run` skipped images; the problem clears when a run to that destination has saved the same images, or
	// the whole volume. See [troubleshooting](../troubleshooting.md#backups-and-schedules).
	BackupIncomplete = define("backup-incomplete", "backup/{id}/incomplete", warning, api.PageBackups, clusterScope,
		"{name}", "the skipped images can be restored only from earlier backups, if any",
		"remove the cause, then run the backup again; `lunarctl volume repair {name}` repairs a damaged volume")
	// An image's newest copy at a destination is damaged; the problem clears when a run has replaced the copy.
	// See [damage](backup.md#damage).
	BackupDamaged = define("backup-damaged", "backup/{id}/damaged", warning, api.PageBackups, clusterScope,
		"{name}", "restores that need the damaged files fail",
		"check the destination's disk, then run the backup again: it copies those images in full")
)

// The backups of a volume's images. The ID is a schedule's name. All keys begin with that of BackupUncovered.
var (
	// The newest good backup of an image is [too old](../schedules.md#images-without-a-recent-backup) for the schedule
	// that `{id}` names.
	BackupOld = define("backup-old", "volume/{name}/backup/{id}", warning, api.PageBackups, clusterScope,
		"{name}", oldBackup, "`lunarctl schedule show {id}` shows the cause; fix it, then: lunarctl schedule run {id}")
	// The newest good backup of an image is too old, and its schedule is paused.
	// See [backup coverage](../schedules.md#images-without-a-recent-backup).
	BackupOldPaused = define("backup-old-paused", "volume/{name}/backup/{id}", warning, api.PageBackups, clusterScope,
		"{name}", oldBackup,
		"resume the schedule with `lunarctl schedule resume {id}` and run it, or delete it if these "+
			"backups are no longer needed")
	// The backup schedules of a volume do not cover a mapped image.
	// See [backup coverage](../schedules.md#images-without-a-recent-backup).
	BackupUncovered = define("backup-uncovered", "volume/{name}/backup", warning, api.PageBackups, clusterScope,
		"{name}", "these images may be unrecoverable if the volume is lost",
		"add the images to a schedule, or exempt those that need no backup: lunarctl backup exempt {name}/PATH")
)

// Replicas. Those with one key are stages of one trouble, which makes one alert.
var (
	// This site has the images, but the other site has taken over, or this site's volume was replaced or rolled back.
	// See [returning sites](../replication.md#when-the-old-site-returns).
	ReplicaStale = define("replica-stale", "replica/{name}", critical, api.PageReplicas, clusterScope,
		"replica {name}", "writes at this site are not replicated, and hosts may lose the replica's disks",
		"`lunarctl replica show {name}` shows how to make this site the standby, or keep it as the primary")
	// In strict mode, a node keeps the LUNs unavailable until the other site answers.
	// See [strict mode](replication.md#strict-mode).
	ReplicaWaiting = define("replica-waiting", "replica/{name}", critical, api.PageReplicas, clusterScope,
		"replica {name}", "hosts cannot use the replica's disks through the affected node",
		"restore the link; or, if the other site has not taken over: lunarctl replica confirm {name}")
	// The primary's LUN or machine has changed, or it was adopted, so it has stopped sending.
	// See [restored primaries](replication.md#cloned-or-restored-primaries).
	ReplicaDisplaced = define("replica-displaced", "replica/{name}", warning, api.PageReplicas, clusterScope,
		"replica {name}", oldReplica,
		"if this site is the only primary, and not a copy: lunarctl replica confirm {name}")
	// A failover or release has started but cannot finish. See [troubleshooting](../troubleshooting.md#replication).
	ReplicaHalfway = define("replica-halfway", "replica/{name}", critical, api.PageReplicas, clusterScope,
		"replica {name}", "hosts may be unable to use the replica's disks at either site",
		"remove the cause, and the operation resumes; `lunarctl replica show {name}` shows the details")
	// Both sites are standbys. See [failover](../replication.md#planned-failover).
	ReplicaNoPrimary = define("replica-no-primary", "replica/{name}", warning, api.PageReplicas, clusterScope,
		"replica {name}", "hosts cannot use the replica's disks at either site",
		"run at the site that should become the primary: lunarctl replica failover {name}")
	// A point cannot be taken or sent, or the other site does not answer.
	// See [troubleshooting](../troubleshooting.md#replication).
	ReplicaFailing = define("replica-failing", "replica/{name}", warning, api.PageReplicas, clusterScope,
		"replica {name}", oldReplica,
		"remove the cause; at the primary, `lunarctl replica run {name}` retries immediately")
	// The newest point at the standby is older than two intervals plus five minutes, or is not from the current
	// primary. See [RPO](../replication.md#monitor-the-rpo).
	ReplicaBehind = define("replica-behind", "replica/{name}", warning, api.PageReplicas, clusterScope,
		"replica {name}", oldReplica, "check the link, and at the primary: lunarctl replica show {name}")
	// A replica is paused. See [RPO](../replication.md#monitor-the-rpo).
	ReplicaPaused = define("replica-paused", "replica/{name}", notice, api.PageReplicas, clusterScope,
		"replica {name}", "", "lunarctl replica resume {name}")
	// The standby has no point yet, or the first copy of a new image is incomplete.
	// See [RPO](../replication.md#monitor-the-rpo).
	ReplicaFirstCopy = define("replica-first-copy", "replica/{name}", notice, api.PageReplicas, clusterScope,
		"replica {name}", "", "`lunarctl replica show {name}` shows the progress")
	// A failover to this site would be refused, for example because a path or LUN number is in use.
	// See [troubleshooting](../troubleshooting.md#replication).
	ReplicaBlocked = define("replica-blocked", "replica/{name}/failover", warning, api.PageReplicas, clusterScope,
		"replica {name}", "disaster recovery at this site would be delayed",
		"remove the cause; this is checked again within two minutes")
	// The last point was taken without a hook, or lacks a source or a target.
	// See [troubleshooting](../troubleshooting.md#replication).
	ReplicaIncomplete = define("replica-incomplete", "replica/{name}/point", warning, api.PageReplicas, clusterScope,
		"replica {name}", "after a failover, disks may be missing or only crash-consistent",
		"remove the cause, and the next point clears this alert; `lunarctl replica show {name}` shows the details")
	// A point has lost a LUN, or at least half of its images. The standby has pinned the point before it.
	// See [retention](replication.md#point-retention).
	ReplicaLost = define("replica-lost", "replica/{name}/lost/{id}", warning, api.PageReplicas, clusterScope,
		"replica {name}", "after a failover, these disks would be missing or unmapped",
		"if the change was intended: lunarctl replica unpin {name} {id}")
	// Images without a LUN have left a replica. The standby has pinned their last point.
	// See [retention](replication.md#point-retention).
	ReplicaDeleted = define("replica-deleted", "replica/{name}/deleted/{id}", notice, api.PageReplicas, clusterScope,
		"replica {name}", "", "to free its space now: lunarctl replica unpin {name} {id}")
	// A mapped image is in no replica, although other images of its volume or target are replicated.
	// See [replicas](../replication.md#create-a-replica).
	ReplicaUncovered = define("replica-uncovered", "replica-uncovered", notice, api.PageReplicas, clusterScope,
		"replicas", "", "to include it in failovers: lunarctl replica set NAME --source VOLUME/PATH")
	// Within the last day, the primary has deleted points early so that hosts can write.
	// See [retention](replication.md#point-retention).
	ReplicaSpace = define("replica-space", "replica/{name}/space", notice, api.PageReplicas, clusterScope,
		"replica {name}", "", "grow the volume, or shorten the retention: lunarctl replica set {name} --keep RETENTION")
	// A verification has found different or unreadable data. See [verification](../replication.md#verify-the-copy).
	ReplicaCorrupt = define("replica-corrupt", "replica/{name}/verify", warning, api.PageReplicas, clusterScope,
		"replica {name}", corruptCopy,
		"check the guest's data and both arrays; a clean `lunarctl replica verify {name}` clears this")
	// The standby has pinned a point that differs from the primary's copy. Either copy may be corrupt.
	// See [verification](../replication.md#verify-the-copy).
	ReplicaMismatch = define("replica-mismatch", "replica/{name}/mismatch/{id}", warning, api.PageReplicas,
		clusterScope, "replica {name}", corruptCopy,
		"if the primary's data is good: lunarctl replica unpin {name} {id}; "+
			"otherwise recover it with `lunarctl replica test {name} --point {id}`")
	// A volume has points of a replica that cannot be adopted. See [adoption](replication.md#adoption).
	ReplicaLeftover = define("replica-leftover", "replica-leftover/{id}", warning, api.PageVolumes, clusterScope,
		"{name}", "the points take space, but cannot be used for a failover",
		"remove the cause; or, to free their space: lunarctl replica delete ID --force")
	// A replica has [unverified points](storage.md#unverified-snapshots), which may be intact and never expire.
	ReplicaUnverified = define("replica-unverified", "replica/{name}/unverified", warning, api.PageReplicas,
		clusterScope, "replica {name}", "these points are used only on request, and take space until you delete them",
		"`lunarctl replica show {name}` shows them; to check one: lunarctl replica test {name} "+
			"--point POINT --unverified")
	// A point may have writes that exist nowhere else, and never expires.
	// See [unreplicated writes](../replication.md#recover-unreplicated-writes).
	ReplicaDiverged = define("replica-diverged", "replica/{name}/diverged", notice, api.PageReplicas, clusterScope,
		"replica {name}", "",
		"`lunarctl replica test {name} --point POINT` presents a point to a host, and `lunarctl "+
			"replica delete {name} --point POINT --force` frees its space")
)
