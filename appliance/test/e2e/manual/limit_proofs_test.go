package manual

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/test/lab/readme"
)

// limitProofs names the tests, as FOLDER.NAME, that reach the rows of limits.md at their real values and go beyond.
// A test with a lowered limit does not count.
var limitProofs = []struct {
	test string
	rows []string
}{
	{"appliance/machine/netconfig.TestLimits", []string{
		"interfaces in a node's network settings",
		"addresses, routes, servers or bond members in one list",
		"fewest seconds to confirm a network change",
		"most seconds to confirm a network change",
	}},
	{"appliance/daemon.TestLimitsOfVolumesAndImages", []string{
		"smallest volume",
		"characters of a volume's name",
		"largest image, if the file system allows it",
		"smallest allocation unit",
		"largest allocation unit",
	}},
	{"appliance/service/rollout.TestLimitsOfBundles", []string{
		"bundle of a rolling update", "free space that a bundle leaves on the state partition",
	}},
	{"appliance/machine/support.TestLimitOfLogs", []string{"a node's current journal in a support bundle"}},
	{"datapath/filesystem.TestLimitOfListedFiles", []string{"files that an image list covers"}},
	{"datapath/coordinator.TestLimitOfMapReads", []string{"extent maps that are read at once on a volume"}},
	{"appliance/daemon.TestLimitOfTheWaitForExtentMaps", []string{
		"wait for extent maps before a volume goes offline",
	}},
	{"datapath/filesystem.TestLimitOfTheWaitForWriteback", []string{
		"wait for a changed file's writeback before its map is read",
	}},
	{"datapath/coordinator.TestLimitOfShortExtentMaps", []string{
		"extents of a map that is read without such a wait",
		"extents of an unmapped image that is defragmented so",
	}},
	{"datapath/coordinator.TestLimitOfDefragmentedExtents", []string{
		"extents from which an image is defragmented automatically",
	}},
	{"appliance/cluster/records.TestLimitsOfVolumeSettings", []string{
		"images of a volume with a hook or an exemption",
		"images of a volume with a limit of their own",
		"folders of a volume with a limit",
	}},
	{"appliance/cluster/records.TestLimitOfSettingsSize", []string{"hooks and limits of a volume, with their paths"}},
	{"appliance/daemon.TestLimitsOfIOLimits", []string{
		"IOPS of a limit, at least",
		"IOPS of a limit, at most",
		"bandwidth of a limit, at least",
		"bandwidth of a limit, at most",
		"burst of a limit",
	}},
	{"appliance/cluster/records.TestLimitOfEjectedVolumes", []string{"ejected volumes that the database remembers"}},
	{"appliance/node/failover.TestLimitOfARepairsPause", []string{"wait of I/O for a repair, without `--wait`"}},
	{"appliance/daemon.TestRepairIsRefusedBeforeLongPause", []string{"wait of I/O for a repair, without `--wait`"}},
	{"appliance/daemon.TestLimitOfASlowCheck", []string{"wait of I/O for a repair, without `--wait`"}},
	{"appliance/daemon.TestLimitOfTheEstimateOfACheck", []string{"time to estimate the pause of a check"}},
	{"datapath/filesystem.TestLimitOfAScrubsLock", []string{"estimated lock of a file or group in an online check"}},
	{"datapath/protocol.TestLockBounds", []string{
		"locks of a file in `/ClusterStorage`",
		"locks of a node on a volume",
	}},
	{"datapath/protocol.TestLockWaits", []string{"waiters for a file's locks"}},
	{"datapath/volume.TestLimitOfTheLayoutCache", []string{"layouts that a node holds for direct I/O"}},
	{"datapath/coordinator.TestLimitOfLayoutMemory", []string{"layouts that a node keeps as a coordinator"}},
	{"appliance/daemon.TestLimitsOfTransfers", []string{
		"imports and exports at once on a node",
		"those of one caller",
		"those of all tokens that are not administrators of the cluster",
	}},
	{"appliance/control/web/webconsole.TestLimitOfUploadedFiles", []string{"files of one upload"}},
	{"appliance/service/transfer/diskfile.TestLimitOfParts", []string{
		"chunks of a file, extents of a VMDK, members of an OVA",
	}},
	{"appliance/service/transfer/diskfile.TestLimitOfTextSize", []string{
		"size of a descriptor, an OVF or a manifest",
	}},
	{"appliance/service/transfer/diskfile.TestLimitOfWindow", []string{"window of a file in xz or zstd"}},
	{"appliance/service/transfer/diskfile.TestLimitOfUnpackedSize", []string{"size of an unpacked file"}},
	{"appliance/daemon.TestLimitsOfMoves", []string{
		"moves that have not ended",
		"moves from one volume that copy at once",
		"bandwidth of a move per second, at least",
	}},
	{"appliance/daemon.TestLimitOfRememberedMoves", []string{
		"ended moves that are remembered, and as many failed ones",
	}},
	{"appliance/cluster/records.TestLimitsOfASwap", []string{
		"targets that map a moving image",
		"records of these targets and of both volumes",
	}},
	{"appliance/service/move.TestLimitsOfAPlan", []string{
		"targets that map a moving image",
		"Kubernetes volumes that have moved and are not forgotten",
	}},
	{"appliance/cluster/records.TestMostForwardsAreListed", []string{
		"Kubernetes volumes that have moved and are not forgotten",
	}},
	{"appliance/daemon.TestLimitOfMovedKubernetesVolumes", []string{
		"Kubernetes volumes that have moved and are not forgotten",
	}},
	{"appliance/daemon.TestLimitOfAMovingImagesTargets", []string{"targets that map a moving image"}},
	{"appliance/daemon.TestLimitsOfAllTargets", []string{
		"targets",
		"attached images, besides those targets",
		"different images that are mapped or attached",
	}},
	{"appliance/daemon.TestLimitsOfATarget", []string{
		"LUNs of a target",
		"allowed initiators of a target",
		"bytes of an IQN",
		"bytes of a CHAP secret, at least",
		"bytes of a CHAP secret, at most",
	}},
	{"iscsi/scsi.TestLimitOfATransfer", []string{"one read or write"}},
	{"iscsi.TestWaitIsBounded", []string{"wait of a command for its image's limit"}},
	{"appliance/node/export.TestLimitOfAResetsWait", []string{"wait of a reset for the other nodes"}},
	{"iscsi/scsi.TestRegistrationsAreBounded", []string{"registrations for a LUN's reservation"}},
	{"appliance/daemon.TestLimitsOfSnapshots", []string{
		"images in one snapshot",
		"characters of a snapshot's name",
		"time of a hook",
		"bytes of a hook's command",
	}},
	{"datapath/coordinator.TestUnfinishedSnapshotsAreBounded", []string{
		"unfinished snapshots of a volume; a further one waits",
	}},
	{"datapath/coordinator.TestLimitsOfAQuickMeasurement", []string{
		"extents of a volume that a list or the status measures",
		"files of a volume that a list or the status measures",
		"extents of a file that a list or the status measures",
	}},
	{"datapath/coordinator.TestLimitOfTheMeasurementRate", []string{
		"extents that `snapshot measure` reads in a second",
	}},
	{"datapath/coordinator.TestStalledComparisonsHoldUpOnlyTheirVolume", []string{
		"comparisons on a volume at once; a further one waits",
	}},
	{"appliance/daemon.TestLimitsOfBackups", []string{
		"backups of a volume at once",
		"time of a backup by NBD",
		"characters of a backup's password, at least",
	}},
	{"appliance/service/backup/archive.TestLimitOfAChain", []string{"files in a chain; then a full copy follows"}},
	{"appliance/daemon.TestLimitsOfSchedules", []string{
		"schedules",
		"paths in a schedule",
		"length of all paths in a schedule",
		"count in a rule of retention",
	}},
	{"appliance/service/site.TestLimitsOfPairing", []string{
		"sites, with the unused tokens",
		"characters of a site's name",
		"life of a site's token",
		"volumes and folders that a site is allowed",
		"addresses in a site's token",
	}},
	{"appliance/service/site.TestTokenIsForOneClusterOnce", []string{"life of a site's token"}},
	{"appliance/service/site.TestLimitOfASitesConnections", []string{"connections of a site to a node"}},
	{"appliance/service/site.TestLimitsOfMessages", []string{
		"a site's offer of a point",
		"values in that offer",
		"a site's other calls, without images' data",
	}},
	{"appliance/daemon.TestLimitsOfReplicas", []string{
		"replicas; one other site may make half of them",
		"folders and images named in a replica",
		"length of these paths, with either site's folder",
		"time between points, at least",
		"time between points, at most",
		"rate of a replica per second, at least",
	}},
	{"appliance/cluster/records.TestLimitOfReplicaRecords", []string{
		"replicas; one other site may make half of them",
		"points of a replica at a site",
	}},
	{"appliance/daemon.TestLimitOfAReplicasImages", []string{"images of a replica"}},
	{"appliance/service/replica/roles.TestMostPoints", []string{"points of a replica at a site"}},
	{"appliance/service/replica.TestWaitingPointKeepsItsTurn", []string{
		"points that a node sends at once",
		"last points of planned failovers, beyond those",
	}},
	{"appliance/service/replica.TestFinalPointPassesOtherSessions", []string{
		"points that a node receives at once; a third of them from one site",
	}},
	{"netft.TestSetPeersRefuses", []string{"other nodes whose heartbeats a node watches"}},
	{"appliance/machine/san.TestLimitsOfConnections", []string{
		"SAN connections of a node", "portals of a SAN connection", "targets at a SAN portal",
	}},
	{"appliance/config.TestLimitsOfNodeNameAndFenceOptions", []string{
		"options of a fence device",
		"characters of a node's name",
	}},
	{"appliance/cluster/members.TestJoinCode", []string{"addresses in a join code"}},
	{"appliance/daemon.TestLimitsOfJoining", []string{"characters of a node's name", "life of a join token"}},
	{"appliance/cluster/records.TestEventsAreTrimmed", []string{"events in the cluster log"}},
	{"appliance/daemon.TestLimitOfDestinations", []string{"named backup destinations"}},
	{"appliance/machine/shares.TestLimitOfMounts", []string{"backup shares mounted on a node at once"}},
	{"appliance/daemon.TestLimitsOfAlertChannels", []string{"alert channels", "recipients of a mail channel"}},
	{"appliance/service/alerts.TestManyProblems", []string{"alerts at once; the rest are counted"}},
	{"appliance/internal/metrics.TestProblemSeriesAreBounded", []string{"problems with a metric series"}},
	{"appliance/service/hostpaths.TestBounds", []string{
		"hosts whose lost paths the status lists",
		"lost sessions that a node remembers",
	}},
	{"appliance/service/hostpaths.TestLimitOfRecordLife", []string{"time for which a lost session is remembered"}},
	{"appliance/service/stats.TestLimitOfSeriesCountsExistingLUNs", []string{"LUNs with metrics of their own"}},
	{"appliance/cluster/records.TestLimitOfTokens", []string{"API tokens"}},
	{"appliance/daemon.TestLimitOfATokensVolumes", []string{"volumes of a token"}},
	{"appliance/control/remote.TestCallLimits", []string{"calls of a token at once on a node"}},
	{"appliance/daemon.TestLimitsOfAPIConnections", []string{
		"connections to a node's API",
		"connections to it from one address",
	}},
	{"appliance/daemon.TestLimitsOfRequests", []string{
		"body of a request, other than an upload",
		"items in a page",
		"characters of an `Idempotency-Key`",
	}},
	{"appliance/daemon.TestLimitsOfConsoleUsers", []string{"console users", "characters of a console password, at least"}},
	{"appliance/control/web.TestLimitsOfSessionCounts", []string{
		"console sessions on a node",
		"console sessions of a user on a node",
	}},
	{"appliance/control/web.TestLimitsOfSessionTimes", []string{
		"idle time of a console session",
		"life of a console session",
	}},
	{"appliance/cluster/records.TestVolumeLimit", []string{"volumes"}},
	{"appliance/test/e2e/scale.TestMostVolumes", []string{"volumes"}},
	{"appliance/cluster/members.TestNodeLimit", []string{"nodes, including witnesses"}},
	{"appliance/test/e2e/scale.TestLimitOfRegistrations", []string{"registrations for a LUN's reservation"}},
	{"appliance/node/export.TestLimitsOfReservationRecords", []string{
		"stored registrations of a LUN",
		"stored registrations of all LUNs",
	}},
}

func testExists(t *testing.T, test string) bool {
	folder, name, _ := strings.Cut(test, ".")
	files, err := filepath.Glob(filepath.Join(readme.Root, folder, "*_test.go"))
	check(t, err)
	return strings.HasPrefix(name, "Test") && slices.ContainsFunc(files, func(file string) bool {
		text, err := os.ReadFile(file)
		check(t, err)
		return strings.Contains(string(text), "\nfunc "+name+"(t *testing.T)")
	})
}

// TestLimitsAreReached relies on TestLimits, which checks that limitConstants has exactly the rows of the page.
func TestLimitsAreReached(t *testing.T) {
	reached := map[string]bool{}
	for _, proof := range limitProofs {
		if !testExists(t, proof.test) {
			t.Errorf("there is no test %s", proof.test)
		}
		for _, row := range proof.rows {
			reached[row] = true
			if limitConstants[row] == "" {
				t.Errorf("%s reaches %q, which is no row of limits.md", proof.test, row)
			}
		}
	}
	for row := range limitConstants {
		if !reached[row] {
			t.Errorf("limitProofs names no test that reaches %q", row)
		}
	}
}
