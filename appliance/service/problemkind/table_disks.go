package problemkind

import "lunar/appliance/api"

// Volumes. The two kinds for a cause take their advice from the api.Cause.
var (
	// There is no volume yet. See [volumes](../volumes.md#add-a-volume).
	NoVolume = define("no-volume", "volumes/none", notice, api.PageVolumes, clusterScope,
		"volumes", "", "lunarctl volume add /dev/disk/by-id/DISK --name Volume1 --format xfs")
	// This node cannot use a volume. See [troubleshooting](../troubleshooting.md#a-volume-is-redirected-or-paused).
	VolumeUnavailable = define("volume-unavailable", "volume/{name}/access", critical, api.PageVolumes, clusterScope,
		"{name}", noVolumeIO, readVolumeLog)
	// A LUN shrank or changed, ext4 has errors, or another node cannot use the volume.
	// See [troubleshooting](../troubleshooting.md#a-volume-is-redirected-or-paused).
	VolumeAlarm = define("volume-alarm", "volume/{name}/access", warning, api.PageVolumes, clusterScope,
		"{name}", "host I/O to the volume may wait or fail", readVolumeLog)
	// A volume is [redirected or paused](../troubleshooting.md#a-volume-is-redirected-or-paused); one problem for each
	// cause.
	VolumeCause = define("volume-cause", "volume/{name}/access/{id}", warning, api.PageVolumes, clusterScope,
		"{name}", "host I/O through the affected node is slower, waits or fails", "")
	// This node cannot use a volume; one problem for each cause.
	// See [troubleshooting](../troubleshooting.md#a-volume-is-redirected-or-paused).
	VolumeUnavailableCause = define("volume-unavailable-cause", "volume/{name}/access/{id}", critical, api.PageVolumes,
		clusterScope, "{name}", noVolumeIO, "")
	// A volume has less than 10% free space. See [growing a volume](../volumes.md#grow-a-volume).
	VolumeLow = define("volume-low", "volume/{name}/space", warning, api.PageVolumes, clusterScope,
		"{name}", noSpace, makeRoom)
	// A volume has less than 10% free space, and can grow on its LUN.
	// See [growing a volume](../volumes.md#grow-a-volume).
	VolumeLowGrowable = define("volume-low-growable", "volume/{name}/space", warning, api.PageVolumes, clusterScope,
		"{name}", noSpace, useRoom)
	// A volume has less than 3% free space. See [growing a volume](../volumes.md#grow-a-volume).
	VolumeFull = define("volume-full", "volume/{name}/space", critical, api.PageVolumes, clusterScope,
		"{name}", noSpace, makeRoom)
	// A volume has less than 3% free space, and can grow on its LUN.
	// See [growing a volume](../volumes.md#grow-a-volume).
	VolumeFullGrowable = define("volume-full-growable", "volume/{name}/space", critical, api.PageVolumes, clusterScope,
		"{name}", noSpace, useRoom)
	// At its recent rate of growth, a volume will be full within 14 days.
	// See [forecasts](../monitor.md#performance-history-and-capacity-forecast).
	VolumeFilling = define("volume-filling", "volume/{name}/forecast", warning, api.PageVolumes, clusterScope,
		"{name}", noSpace, makeRoom)
	// A LUN is larger than its file system. See [growing a volume](../volumes.md#grow-a-volume).
	VolumeGrowable = define("volume-growable", "volume/{name}/growable", notice, api.PageVolumes, clusterScope,
		"{name}", "", useRoom)
	// Hooks or schedules that came with a volume [wait for approval](../restore.md#approve-hooks-and-schedules).
	SetupWaiting = define("setup-waiting", "waiting/{name}", warning, api.PageBackups, clusterScope,
		"{name}", "these hooks and schedules do not run, so backups may be missing or only crash-consistent",
		"`lunarctl volume approve {name}` shows and approves them; the console can approve schedules")
	// A volume fails to grow with its LUN. See [growing a volume](../volumes.md#grow-a-volume).
	AutoGrowFailed = define("auto-grow-failed", "auto-grow/{id}", warning, api.PageVolumes, clusterScope,
		"{name}", "the LUN's additional space cannot be used",
		"`lunarctl volume grow {name}` retries immediately")
)

// Mirrored volumes. The kinds about missing copies share a key, so one alert lasts until all copies are current.
var (
	// No current copy of a mirrored volume is available, so the volume
	// [waits for a node](../mirror.md#when-a-volume-waits-for-a-node).
	MirrorWaiting = define("mirror-waiting", "volume/{name}/mirror", critical, api.PageVolumes, clusterScope,
		"{name}", "hosts cannot use the volume's images",
		"`lunarctl volume show {name}` shows the copies; if Lunar cannot tell which is current, "+
			"`lunarctl volume mirror use {name} NODE` shows what a copy may lack")
	// A copy is offline or cannot be reached. See [mirror failures](../mirror.md#failures).
	MirrorDegraded = define("mirror-degraded", "volume/{name}/mirror", warning, api.PageVolumes, clusterScope,
		"{name}", oneCopy, "start node {id} or check its network and its disk, and the copy resyncs; "+
			"if the node is permanently lost, "+replaceCopy)
	// The copy on a drained node is not current. See [mirror failures](../mirror.md#failures).
	MirrorMaintenance = define("mirror-maintenance", "volume/{name}/mirror", notice, api.PageVolumes, clusterScope,
		"{name}", "", "the copy resyncs when node {id} is up")
	// A copy [receives the writes that it has missed](../mirror.md#failures).
	MirrorResyncing = define("mirror-resyncing", "volume/{name}/mirror", warning, api.PageVolumes, clusterScope,
		"{name}", oneCopy, "keep both nodes running; `lunarctl volume show {name}` shows the progress")
	// A resync was given up, usually because of too many [unreadable sectors](../mirror.md#unreadable-sectors).
	MirrorResyncStopped = define("mirror-resync-stopped", "volume/{name}/mirror", warning, api.PageVolumes,
		clusterScope, "{name}", "the copy stays unusable, so it does not protect the volume",
		"back the images up or move them to another volume, and check the disk of the current copy; "+
			"the resync is tried again when the volume next comes online")
	// The disk of a copy is missing, hangs or returns errors. See
	// [replacement](../mirror.md#replace-a-disk-or-a-server).
	MirrorDiskFailed = define("mirror-disk-failed", "volume/{name}/mirror", warning, api.PageVolumes, clusterScope,
		"{name}", oneCopy, "check the disk, which resyncs by itself once it works; to replace it, run "+replaceDisk)
	// The new disk of a [replacement](../mirror.md#replace-a-disk-or-a-server) has failed, or cannot be filled.
	MirrorReplacementFailed = define("mirror-replacement-failed", "volume/{name}/replacement", warning, api.PageVolumes,
		clusterScope, "{name}", "the copy stays on its old disk",
		"check the new disk; to use another, run `lunarctl volume mirror cancel-replace {name}`, and then "+
			replaceDisk)
	// Two copies are current, and a [third](../mirror.md#replace-a-disk-or-a-server) is not.
	MirrorThirdCopy = define("mirror-third-copy", "volume/{name}/mirror", notice, api.PageVolumes, clusterScope,
		"{name}", "", "once two copies that you want to keep are current, remove the other: "+
			"lunarctl volume mirror remove {name} NODE")
	// A mirrored volume has [no second copy](../mirror.md#replace-a-disk-or-a-server).
	MirrorOneCopy = define("mirror-one-copy", "volume/{name}/mirror", warning, api.PageVolumes, clusterScope,
		"{name}", oneCopy, "lunarctl volume mirror add {name} NODE:DEVICE")
	// The last [verification](../mirror.md#verify-the-copies) found differences in data that is in use.
	MirrorDiffers = define("mirror-differs", "volume/{name}/copies-differ", warning, api.PageVolumes, clusterScope,
		"{name}", "hosts may read different data after a failover",
		"Lunar cannot tell which copy is right: check the disks for errors, rewrite the data from its host "+
			"or from a backup, and run `lunarctl volume mirror verify {name}` again")
	// No current copy can [read a block](../mirror.md#unreadable-sectors) that is in use. It ends when the block is
	// rewritten or freed.
	MirrorUnreadable = define("mirror-unreadable", "volume/{name}/unreadable", critical, api.PageVolumes, clusterScope,
		"{name}", "reads of these blocks fail, in hosts and in backups; the rest of the volume works",
		"bring any absent copy back, which may have the data; otherwise rewrite the data from its host, "+
			"or restore it from a backup; `lunarctl volume show {name}` lists the ranges")
	// A copy's disk has had [unreadable sectors](../mirror.md#unreadable-sectors). It ends with a verification that
	// meets none.
	MirrorReadErrors = define("mirror-read-errors", "volume/{name}/read-errors/{id}", warning, api.PageVolumes,
		clusterScope, "{name}", "the disk may be wearing out, and a sector is lost if no other copy can read it",
		"run `lunarctl volume mirror verify {name}`, which repairs such sectors from another copy; "+
			"if further ones appear, run "+replaceDisk)
)
