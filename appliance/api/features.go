package api

import (
	"cmp"
	"maps"
	"slices"
)

// The features by which releases differ. A name, once released, keeps its meaning.
const (
	// FeaturePlaceholderSerials means that a disk whose serial number is a placeholder, such as
	// (null), is known by its file system.
	FeaturePlaceholderSerials = "placeholder-serials"
	// FeatureClusterShutdown means that a node stops when another one shuts the cluster down.
	FeatureClusterShutdown = "cluster-shutdown"
	// FeatureQueueWait means that a node which fences by lease also waits for the other node's multipath queue.
	FeatureQueueWait = "queue-wait"
	// FeatureCommandTests means the routes of TestHook and TestFenceAgent, and a node's part in testing a hook.
	FeatureCommandTests = "command-tests"
	// FeaturePathHealth means that a node counts its SAN paths and remembers the lost paths of hosts.
	FeaturePathHealth = "path-health"
	// FeatureNamedDestinations means the routes of backup destinations, and dest:NAME.
	FeatureNamedDestinations = "named-destinations"
	// FeatureAlertEditing means KeepSecret and RemoteOnly of SetAlertChannel.
	FeatureAlertEditing = "alert-editing"
	// FeatureKeepAges means that a retention such as "2 weeks" or "within 30d" is an age.
	FeatureKeepAges = "keep-ages"
	// FeatureBackupFormats means Compress and Encrypt of RunBackup and of schedules, and reading such backups.
	FeatureBackupFormats = "backup-formats"
	// FeatureUploadFormats means uploads of all formats and of several files, and the dry run of a download.
	FeatureUploadFormats = "upload-formats"
	// FeatureWebEnable means the route of SetWeb.
	FeatureWebEnable = "web-enable"
	// FeatureCronRules means that a schedule's times are read as in crontab(5).
	FeatureCronRules = "cron-rules"
	// FeatureBackupPrune means PruneBackups, DeleteBackup for points, series and folders, and TakeOver.
	FeatureBackupPrune = "backup-prune"
	// FeatureBackupVerify means VerifyBackup, and the task of that name.
	FeatureBackupVerify = "backup-verify"
	// FeatureBackupListing means the route of BackupListing.
	FeatureBackupListing = "backup-listing"
	// FeatureBackupIdentity means that restores and lists of points follow a disk through renames and moves.
	FeatureBackupIdentity = "backup-identity"
	// FeatureBackupExempt means ChangeImage.BackupExempt.
	FeatureBackupExempt = "backup-exempt"
	// FeatureRestoreInPlace means the route of RestoreInPlace, and a node's part in such a restore.
	FeatureRestoreInPlace = "restore-in-place"
	// FeatureDatabaseSchedules means TaskDatabase.
	FeatureDatabaseSchedules = "database-schedules"
	// FeatureVolumeReplace means that a node gives up a volume's disk once the volume is on another.
	FeatureVolumeReplace = "volume-replace"
	// FeatureFencingChange means that a node changes the fencing method of a volume in use.
	FeatureFencingChange = "fencing-change"
	// FeatureFenceDevices means that a node fences through the fence devices in the database.
	FeatureFenceDevices = "fence-devices"
	// FeatureBMCAccess means that a node pins the certificates of BMCs, accepts RSA key exchange from them, and requests
	// IPMI's privilege level Operator.
	FeatureBMCAccess = "bmc-access"
	// FeatureAllocationUnit means SetAllocationUnit, and Repair.Unshare.
	FeatureAllocationUnit = "allocation-unit"
	// FeatureInstantSnapshots means that a node finishes the snapshots of its predecessor, and CreateSnapshot.Wait.
	FeatureInstantSnapshots = "instant-snapshots"
	// FeatureImageSnapshotStates means Unfinished and Stalled of ImageSnapshot.
	FeatureImageSnapshotStates = "image-snapshot-states"
	// FeatureAttachmentCHAP means AttachImage.CHAP and Attachment.CHAPUser.
	FeatureAttachmentCHAP = "attachment-chap"
	// FeatureReplication means the routes of sites and replicas, and a coordinator's part in them.
	FeatureReplication = "replication"
	// FeatureImageLimits means that a node keeps the limits of images and folders, and enforces them.
	FeatureImageLimits = "image-limits"
	// FeatureTaskBandwidth means Bandwidth of backups, restores, verifications, repairs and schedules.
	FeatureTaskBandwidth = "task-bandwidth"
	// FeatureNBDBandwidth means BeginBackup.Bandwidth.
	FeatureNBDBandwidth = "nbd-bandwidth"
	// FeatureImageMove means the routes of moves, and a node's part in them.
	FeatureImageMove = "image-move"
	// FeatureClusterResets means that a node aborts its commands when a LUN is reset through another node.
	FeatureClusterResets = "cluster-resets"
	// FeatureLargeReservations means that a node reads compact reservation records, and does not wait for the
	// acknowledgements that another node has retained beyond its session.
	FeatureLargeReservations = "large-reservations"
	// FeatureReplicaGuard means that a node keeps hosts from writing to both sites of a replica, and a replica's
	// Strict, Confirm and NewIdentity.
	FeatureReplicaGuard = "replica-guard"
	// FeatureReplicaRecovery means pins, verification and adoption of replicas, points with incomplete new images,
	// and changes of a replica's standby or volume.
	FeatureReplicaRecovery = "replica-recovery"
	// FeatureBackupAccess means pins and mappings of restore points.
	FeatureBackupAccess = "backup-access"
	// FeatureSnapshotMeasure means the route of MeasureSnapshots, and lists that do not measure large snapshots.
	FeatureSnapshotMeasure = "snapshot-measure"
	// FeatureTargetNodes means SetTargetNodes, and that a node offers a target only on Target.Nodes. Such a node
	// also marks each new LUN in the database, which lets other nodes detect a conflict without reading all targets.
	FeatureTargetNodes = "target-nodes"
	// FeatureHostGroups means the routes of hosts and host groups, and that a node ends a removed member's sessions.
	FeatureHostGroups = "host-groups"
	// FeatureOnlineCheck means Repair.Online, and Estimate and Online of RepairResult.
	FeatureOnlineCheck = "online-check"
	// FeatureCopyBeforeWrite means that a node can coordinate a volume with copy-before-write snapshots, and
	// SetSnapshotFormat, ConvertSnapshots and ForceEjectVolume.
	FeatureCopyBeforeWrite = "copy-before-write"
	// FeatureAutoDefragment means that a coordinator defragments images in the background, and SetAutoDefragment.
	FeatureAutoDefragment = "auto-defragment"

	// FeatureVolumeSettings means the routes of ChangeVolume and VolumeSettings, and ChangeVolume.ReadCache.
	FeatureVolumeSettings = "volume-settings"
	// FeatureRecoveredImages means the routes of the images that a repair has moved to lost+found.
	FeatureRecoveredImages = "recovered-images"
	// FeatureUnverified means that a node keeps unverified snapshots and points, and uses them on request.
	FeatureUnverified = "unverified-snapshots"
	// FeatureIdentityChoice means FailoverReplica.KeepIdentity, and that an unplanned failover may need a choice.
	FeatureIdentityChoice = "identity-choice"
	// FeatureProtectionChoice means CHAP and NoCHAP of MapBackup and TestReplica, and DestinationSpec.Unencrypted.
	FeatureProtectionChoice = "protection-choice"
	// FeatureBaseErrors means that a coordinator reports the reason UnusableBase to a backup.
	FeatureBaseErrors = "base-errors"

	// FeatureRevocation means that a node ends the sessions that any target no longer admits, EndSessions,
	// RestrictTarget, the network role client, and that a node serves no iSCSI on a network with the role none.
	FeatureRevocation = "revocation"

	// FeatureMirrors means AddVolume.Mirror, the routes of a volume's mirror, and a node's part in a mirrored volume.
	FeatureMirrors = "mirrors"
	// FeatureMDMirrors means that a node keeps its copies of mirrors on md RAID1, and converts those of DRBD.
	FeatureMDMirrors = "md-mirrors"

	// FeatureHistory means that a node records the history of I/O and capacity, and the routes that return it.
	FeatureHistory = "history"
	// FeatureAlertSilences means that a node sends no alerts for acknowledged and muted problems.
	FeatureAlertSilences = "alert-silences"
	// FeatureFolderTokens means that a token can be confined to folders.
	FeatureFolderTokens = "folder-tokens"
	// FeatureReadCache means that a node, as coordinator, respects the read caches of other nodes.
	FeatureReadCache = "read-cache"
	// FeatureTOTP means that a node's console asks for TOTP codes.
	FeatureTOTP = "totp"

	// FeatureMachineManagement means that a node relays requests to its machine agent.
	FeatureMachineManagement = "machine-management"

	// FeatureDatabaseFormat5 means that the node writes records in format 5 of the cluster database.
	FeatureDatabaseFormat5 = "database-format-5"

	// FeatureAttachments means the routes of an image's attachment, and their list per volume.
	FeatureAttachments = "attachments"
	// FeatureGrowOnly means ChangeImage.GrowOnly.
	FeatureGrowOnly = "grow-only"
	// FeatureImageSnapshots means the route that lists the snapshots of one image.
	FeatureImageSnapshots = "image-snapshots"
	// FeatureImageStreams means the routes of uploads and downloads.
	FeatureImageStreams = "image-streams"
	// FeatureVolumeGrow means that a volume grows on request, or with its LUN.
	FeatureVolumeGrow = "volume-grow"
)

// baseFeatures has the features of release 0.8, the oldest that this build works with. They need no check, but
// nodes and clients of 0.8 look for them.
var baseFeatures = []string{
	FeaturePlaceholderSerials, FeatureClusterShutdown, FeatureQueueWait, FeatureCommandTests, FeaturePathHealth,
	FeatureNamedDestinations, FeatureAlertEditing, FeatureKeepAges, FeatureBackupFormats, FeatureUploadFormats,
	FeatureWebEnable, FeatureCronRules, FeatureBackupPrune, FeatureBackupVerify, FeatureBackupListing,
	FeatureBackupIdentity, FeatureBackupExempt, FeatureRestoreInPlace, FeatureDatabaseSchedules, FeatureVolumeReplace,
	FeatureFencingChange, FeatureFenceDevices, FeatureAllocationUnit, FeatureInstantSnapshots,
	FeatureImageSnapshotStates, FeatureAttachmentCHAP, FeatureReplication, FeatureImageLimits, FeatureTaskBandwidth,
	FeatureNBDBandwidth, FeatureImageMove, FeatureClusterResets, FeatureLargeReservations, FeatureReplicaGuard,
	FeatureReplicaRecovery, FeatureBackupAccess, FeatureSnapshotMeasure, FeatureTargetNodes, FeatureHostGroups,
	FeatureOnlineCheck, FeatureCopyBeforeWrite, FeatureAutoDefragment, FeatureMirrors, FeatureHistory,
	FeatureAlertSilences, FeatureTOTP, FeatureMachineManagement, FeatureAttachments, FeatureGrowOnly,
	FeatureImageSnapshots, FeatureImageStreams, FeatureVolumeGrow,
}

// abilities has the other features of this build. Each text completes "the node cannot".
var abilities = map[string]string{
	FeatureBMCAccess:        "fence through this BMC",
	FeatureDatabaseFormat5:  "write format 5 of the cluster database",
	FeatureFolderTokens:     "confine a token to a folder",
	FeatureIdentityChoice:   "ask the other site whether it has stopped",
	FeatureMDMirrors:        "use the mirror format of release 0.9",
	FeatureReadCache:        "work with the read cache",
	FeatureRevocation:       "end iSCSI sessions or close a network to hosts",
	FeatureRecoveredImages:  "list or put back recovered images",
	FeatureVolumeSettings:   "change several settings of a volume at once, or set its read cache",
	FeatureUnverified:       "use an unverified snapshot",
	FeatureProtectionChoice: "require CHAP for a mapped backup or a replica's test",
	FeatureBaseErrors:       "report that the base of a backup is unusable",
}

// ImpliedFeatures returns the features of release 5f3984c, which has them but names none. It is the first
// with a remote API, so they are those of every node that answers there without a list. They never change.
func ImpliedFeatures() []string {
	return []string{FeatureAttachments, FeatureGrowOnly, FeatureImageSnapshots, FeatureImageStreams, FeatureVolumeGrow}
}

// Features returns the features of this build, sorted.
func Features() []string {
	all := slices.AppendSeq(slices.Clone(baseFeatures), maps.Keys(abilities))
	slices.Sort(all)
	return all
}

// RequireFeature refuses a node that has only those features, unless wanted is among them.
func RequireFeature(node string, has []string, wanted string) error {
	if slices.Contains(has, wanted) {
		return nil
	}
	return Errorf(Refused, "node %s cannot %s: it lacks the feature %s", node, cmp.Or(abilities[wanted], "do that"),
		wanted).WithHint("upgrade it first")
}

// CheckSupported refuses a node that is too old for the clients of this build. Such a node may ignore or misread
// parts of a request.
func (v Version) CheckSupported() error {
	for _, feature := range baseFeatures {
		if !slices.Contains(v.Features, feature) {
			return Errorf(Refused, "node %s runs Lunar %s, and this client needs 0.8 or later", v.Node, v.Version).
				WithHint("upgrade the cluster first: to 0.8 node by node, or further with all nodes stopped")
		}
	}
	return nil
}
