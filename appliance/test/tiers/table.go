package tiers

import (
	"slices"
	"time"
)

// CI may take 25 minutes with warm caches and 35 with empty caches. These budgets are what the fixed tiers leave to
// the tier Selected, less a margin for slower machines.
const (
	selectionSeconds     = 270
	coldSelectionSeconds = 500 // includes setupCosts
)

// setupCosts gives the seconds that a build, a make target or a set of Debian packages takes once per machine. It
// omits what the fixed tiers need anyway.
var setupCosts = map[string]int{
	string(Race): 180, "releases": 100, "test-image": 130, "test-debs": 90, "openid-provider": 10,
	"deb": 30, "image": 20, "vm": 20, "nspawn": 10, "web": 40, "manual": 20, "initiator": 15,
	// Only the tier Long needs these. They are estimates.
	string(Production): 240, "release-image": 400, "test-release": 400, "kubernetes-programs": 600, "old-debs": 100,
	"debian-roots": 240, "fencing-root": 120, "server-root": 120, "network-root": 120,
	"uml-trixie": 60, "minio": 60,
}

// Table returns all parts.
func Table() []Part { return slices.Concat(fixedParts, endToEndParts, raceParts, fullParts, longParts) }

const (
	long         = "LUNAR_LONG=1"
	longWithBars = "LUNAR_LONG=1 LUNAR_BARS=1"
	newSeeds     = "LUNAR_FIRST_SEED=$COMMIT_SEED"
	ownKernels   = ".*OnOwnKernels"
	slowDaemon   = "daemon:PointsFollow.*|PointsStay.*|PointWithout.*|PointIsRefused.*|PointOfSeveral.*|" +
		"PointSessions.*|PointGives.*|PointsBring.*|PointsSkip.*|PointsCross.*|RecoveryFrom.*|" +
		"RecoveryAdopts.*|RecoveryFollows.*"
	diskFaults    = "datapath/coordinator:DiskErrors|PowerCutsWithAVolatileCache"
	chainFaults   = "datapath/coordinator:DiskErrorsAmongChains"
	repairSweep   = "datapath/coordinator:RepairSweep"
	mdPackages    = "datapath/md datapath/gate/... datapath/device/nbddev datapath/front node/mirror/convert"
	serviceFaults = "daemon:.*UnderDiskErrors"
	chainServices = "daemon:.*OfChainsUnderDiskErrors"
	monitoring    = "daemon:HistoryOfACluster|ForecastAndSilences|MuteDelaysAnAlert|TOTP"
	hostPaths     = "daemon:HostPathsInCluster|HostGroupInCluster"
	longManual    = "e2e/manual:Commands|LibraryInAnotherModule|FirstHour"
	imageEnv      = "LUNAR_IMAGE=$ROOT/build/image/lunar-*.img"
	webEnv        = long + " LUNAR_OIDC_PROVIDER=$ROOT/build/oidc/provider.mjs LUNAR_SHOTS=$ROOT/build/web"

	aboutDataPath = "datapath/coordinator datapath/volume datapath/layout datapath/protocol datapath/wire " +
		"datapath/filesystem datapath/device datapath/readcache"
	aboutFailover = "node/failover node/fence node/lease cluster/elections"
	aboutEngine   = "datapath/md datapath/gate datapath/device/nbddev datapath/front datapath/device/mapper"
	aboutMD       = aboutEngine + " datapath/drbdmeta node/mirror/convert"
	aboutMirrors  = aboutEngine + " datapath/drbdmeta node/mirror"
	aboutMoves    = "service/move node/swap"
	aboutCopies   = "service/move service/transfer service/backup service/replica"
	aboutManual   = "README.md docs cmd config"
	aboutCSI      = "integrations/csi node/export"

	aboutStoredData = "cluster/records cluster/store cluster/members service/migrations datapath/coordinator go.mod"
)

// The Seconds of lint and quick include compiling after a change that every package imports.
// Each system call of a user-mode Linux waits twice for a processor, so parts with such kernels set no Jobs.
var fixedParts = []Part{
	{Name: "format", Tier: Static, Seconds: 5, Make: "format"},
	{Name: "console", Tier: Static, Seconds: 25, Make: "console", About: "control/web control/openapi"},
	{Name: "rules", Tier: Static, Seconds: 30, Tests: "arch test/compat test/tiers", Repeats: true, Jobs: 2,
		Debian: "build"},
	{Name: "docs", Tier: Static, Seconds: 15, Jobs: 4, Tests: "e2e/manual -" + longManual},
	{Name: "lint", Tier: Static, Seconds: 180, Make: "golangci-lint"},
	{Name: "generated", Tier: Static, Seconds: 30, Make: "generated", About: "bpf datapath/wire/wirepb go.mod"},

	{Name: "quick", Tier: Quick, Seconds: 600, Jobs: 8, Debian: "build bench link md", Env: "GOGC=400",
		Tests: "unit -" + slowDaemon + " -" + hostPaths + " -" + monitoring +
			" e2e:CHAP|FileSystemThereAndBack|Discard|RestartKeepsExports"},

	{Name: "direct-fencing", Tier: Core, Seconds: 70, UserMode: true,
		Tests: "unit -daemon -datapath/front -datapath/md -datapath/gate/... -datapath/device/nbddev " +
			"-node/mirror/convert -" + diskFaults + " -" + chainFaults + " -" + repairSweep},
	{Name: "core-proofs", Tier: Core, Seconds: 15, Jobs: 4, Tests: "e2e/fencing e2e:KillDuringWrites"},
	{Name: "core-model", Tier: Core, Seconds: 195, Tests: "e2e/model -e2e/model:ImageMoves"},
	{Name: "core-fixtures", Tier: Core, Seconds: 15, Jobs: 4, Tests: "e2e/fixtures:Node"},
	{Name: "core-upgrade", Tier: Core, Seconds: 50, Needs: "last-release", Repeats: true,
		Tests: "e2e/upgrade:RollingUpgrade"},
}

var endToEndParts = []Part{
	{Name: "direct-datapath", Tier: Selected, Seconds: 130, UserMode: true, Tests: "e2e/...", About: aboutDataPath},
	{Name: "direct-disk-faults", Tier: Selected, Seconds: 150, UserMode: true, Tests: diskFaults, About: aboutDataPath},
	{Name: "direct-chain-faults", Tier: Selected, Seconds: 270, UserMode: true, Tests: chainFaults,
		About: "datapath/coordinator datapath/filesystem"},
	{Name: "direct-repairs", Tier: Selected, Seconds: 50, UserMode: true, Tests: repairSweep,
		About: "datapath/coordinator datapath/filesystem"},
	// These tests mostly wait for elections and remounts, so they do set Jobs.
	{Name: "direct-service-faults", Tier: Selected, Seconds: 180, UserMode: true, Jobs: 3,
		Tests: serviceFaults + " -" + chainServices + " daemon:CorruptMetadataBlock|TornMetadataBlock",
		About: aboutCopies + " " + aboutDataPath},
	{Name: "direct-service-chain-faults", Tier: Selected, Seconds: 150, UserMode: true, Jobs: 3, Tests: chainServices,
		About: aboutCopies + " " + aboutDataPath},
	{Name: "direct-daemon", Tier: Selected, Seconds: 60, UserMode: true, Tests: "daemon",
		About: aboutFailover + " cluster/members service/volumeops"},
	{Name: "direct-md", Tier: Selected, Seconds: 215, UserMode: true, Debian: "md", Tests: mdPackages, About: aboutMD},
	{Name: "kernels-mirror", Tier: Selected, Seconds: 150, Tests: "e2e/mirror",
		About: aboutMirrors + " " + aboutFailover + " node/volumes service/volumeops"},
	{Name: "kernels-fixtures", Tier: Selected, Seconds: 45, Tests: "e2e/fixtures:" + ownKernels,
		About: aboutMirrors + " " + aboutStoredData},
	{Name: "kernels-moves", Tier: Selected, Seconds: 120, Tests: "e2e/model", About: aboutMoves + " node/export"},
	{Name: "kernels-torture", Tier: Selected, Seconds: 110, Tests: "e2e/cluster:TortureOnOwnKernels",
		About: aboutFailover + " " + aboutDataPath},
	{Name: "kernels-failover", Tier: Selected, Seconds: 120, Tests: "e2e/cluster:Coordinator" + ownKernels,
		About: aboutFailover},
	{Name: "kernels-upgrade", Tier: Selected, Seconds: 200, Tests: "e2e/upgrade:" + ownKernels, Needs: "releases",
		About: "cluster/members node/lease datapath/wire"},
	{Name: "kernels-repair", Tier: Selected, Seconds: 70, Tests: "e2e/repair:" + ownKernels, About: "service/repair"},
	{Name: "kernels-cache", Tier: Selected, Seconds: 120, Tests: "e2e/cluster:CloneBootOnOwnKernels|StoppedCacheOnOwnKernels",
		About: aboutFailover + " " + aboutDataPath + " node/volumes"},
	{Name: "kernels-cluster", Tier: Selected, Seconds: 240, Tests: "e2e/cluster:" + ownKernels,
		About: aboutFailover + " " + aboutDataPath + " node/volumes"},

	{Name: "e2e-datapath", Tier: Selected, Seconds: 80, Jobs: 4, Tests: "e2e e2e/datapath e2e/terms e2e/hostile e2e/trace",
		About: "datapath iscsi node/export bpf/iotrace service/stats"},
	{Name: "e2e-cluster", Tier: Selected, Seconds: 135, Jobs: 4, Tests: "e2e/cluster e2e/members e2e/networks",
		About: aboutFailover + " cluster netft bpf/heartbeat node/networks node/peers node/reconcile service/clusterops " +
			"service/validate daemon internal"},
	{Name: "e2e-backup", Tier: Selected, Seconds: 80, Jobs: 4, Tests: "e2e/backup " + slowDaemon,
		About: "service/backup service/schedule service/setup service/replica"},
	{Name: "e2e-images", Tier: Selected, Seconds: 190, Jobs: 4, Tests: "e2e/repair e2e/snapshot e2e/transfer e2e/namespace",
		Debian: "link", Needs: "releases",
		About: "service/repair service/snapshot service/snapshotspace service/transfer service/clusterfs service/images " +
			"datapath/coordinator datapath/filesystem"},
	{Name: "e2e-move", Tier: Selected, Seconds: 90, Jobs: 4, Tests: "e2e/move e2e/limits e2e/replication",
		Debian: "link",
		About:  aboutMoves + " node/export node/throttle datapath/volume service/replica service/site"},
	{Name: "e2e-operator", Tier: Selected, Seconds: 55, Jobs: 4, Debian: "guest",
		Tests: "e2e/operator e2e/remote e2e/alerts e2e/conventions " + hostPaths + " " + monitoring,
		About: "api cmd control appliance/internal node/events node/operation service/alerts service/health " +
			"service/expiry service/hostpaths service/machines service/sanpaths service/stats " +
			"service/fencedevices service/sanconnect service/problemkind service/volumeops"},
	{Name: "e2e-upgrade", Tier: Selected, Seconds: 170, Jobs: 4, Tests: "e2e/upgrade -e2e/upgrade:" + ownKernels,
		Needs: "releases",
		About: "api cluster/records cluster/store cluster/members node/peers datapath/wire service/migrations"},
	{Name: "e2e-fixtures", Tier: Selected, Seconds: 60, Jobs: 4, Tests: "e2e/fixtures:Cluster",
		About: aboutStoredData + " service/replica service/site"},
	{Name: "e2e-proxmox", Tier: Selected, Seconds: 35, Jobs: 4, Tests: "e2e/proxmox", Needs: "releases",
		About: "integrations/proxmox api"},
	// Most of these tests skip. The runner checks that the suite which each skip names includes the test.
	{Name: "e2e-other", Tier: Selected, Seconds: 10, Jobs: 4, About: "images integrations/csi/chart",
		Tests: "e2e/daytwo e2e/destinations e2e/hypervisors e2e/image e2e/kubernetes e2e/outages e2e/san e2e/scale e2e/size " +
			"e2e/connect e2e/web:SANPanel|FencingPanel|OnMirror " +
			"e2e/maintenance e2e/csi:NodeUnderKubelet|SanityOfController|OnMirror"},

	{Name: "peer", Tier: Selected, Seconds: 5, Build: Peer, Tests: "datapath/uring", About: "datapath/uring"},
	{Name: "conformance", Tier: Selected, Suite: "conformance", Seconds: 55, Make: "conformance",
		About: "iscsi node/export test/conformance"},
	{Name: "image-boot", Tier: Selected, Seconds: 260, Tests: "e2e/image:One", Repeats: true, Short: true,
		Debian: "deb image vm", Needs: "test-image", Env: imageEnv, HostNetwork: true, OnDisk: true,
		About: "images systemd machine"},
	{Name: "systemd", Tier: Selected, Suite: "systemd", Seconds: 210, Tests: "e2e/systemd",
		About:  "systemd cmd/lunard appliance/internal/rootcmd",
		Debian: "deb nspawn", Needs: "test-debs", HostNetwork: true, OnDisk: true,
		Env: "LUNAR_ROOT=$CACHE/systemd/root LUNAR_DEB=$ROOT/build/deb/first/lunar_*.deb " +
			"LUNAR_DEB_NEXT=$ROOT/build/deb/first/next.deb"},

	{Name: "manual-commands", Tier: Selected, Suite: "manual", Seconds: 175, Tests: "e2e/manual:Commands",
		Debian: "manual initiator", Env: long, About: aboutManual},
	{Name: "manual-first-hour", Tier: Selected, Suite: "manual", Seconds: 225, Tests: "e2e/manual:FirstHour",
		Debian: "manual initiator", Env: long, About: "docs/first-hour.md cmd"},
	{Name: "manual-library", Tier: Selected, Suite: "manual", Seconds: 10, Tests: "e2e/manual", HostNetwork: true,
		Env: long, About: "docs/development/library.md api iscsi datapath/uring"},

	{Name: "web-cluster", Tier: Selected, Suite: "web", Seconds: 200, Jobs: 2,
		Tests:  "e2e/web:Console|DayTwo|Members|Replication|DisasterInTheConsole|ManyImagesAndPoints",
		Debian: "web", Needs: "openid-provider", Env: webEnv, About: "control/web"},
	{Name: "web-pages", Tier: Selected, Suite: "web", Seconds: 175, Jobs: 2, Tests: "e2e/web -e2e/web:OnMirror",
		Debian: "web", Needs: "openid-provider", Env: webEnv, About: "control/web e2e/web/provider service/rollout"},

	{Name: "csi-node", Tier: Selected, Suite: "csi", Seconds: 110, Tests: "e2e/csi:Node", SkipSubtests: csiFaults,
		Debian: "initiator", Env: long, About: aboutCSI},
	{Name: "csi-faults", Tier: Selected, Suite: "csi", Seconds: 205, Tests: "e2e/csi:Node", Subtests: csiFaults,
		Repeats: true, Debian: "initiator", Env: long, About: aboutCSI},
	{Name: "csi-controller", Tier: Selected, Suite: "csi", Seconds: 35, Jobs: 2,
		Tests:  "e2e/csi -e2e/csi:OnMirror",
		Debian: "initiator", Needs: "releases", Env: long, About: aboutCSI + " api"},
}

const csiFaults = "paths|deaths|fenced|power"

var raceParts = []Part{
	{Name: "race-datapath", Tier: Selected, Seconds: 240, Build: Race, Jobs: 4, Debian: "build md",
		Tests: "datapath/... iscsi/..."},
	{Name: "race-cluster", Tier: Selected, Seconds: 160, Build: Race, Jobs: 4, Debian: "build link",
		Tests: "cluster/... node/... netft/..."},
	{Name: "race-service", Tier: Selected, Seconds: 180, Build: Race, Jobs: 4, Debian: "build", Tests: "service/..."},
	{Name: "race-daemon-1", Tier: Selected, Seconds: 250, Build: Race, Jobs: 4, Debian: "build", Tests: "daemon:[A-P].*"},
	{Name: "race-daemon-2", Tier: Selected, Seconds: 250, Build: Race, Jobs: 4, Debian: "build",
		Tests: "daemon -daemon:[A-P].*"},
	{Name: "race-other", Tier: Selected, Seconds: 90, Build: Race, Jobs: 4, Debian: "build",
		Tests: "unit -datapath/... -iscsi/... -cluster/... -node/... -netft/... -service/... -daemon -test/..."},
}

// With LUNAR_MINUTES, the model and the torture use the product's default lease.
var fullParts = []Part{
	{Name: "defaults-model", Tier: Full, Seconds: 300, Tests: "e2e/model:Model", Env: "LUNAR_MINUTES=1",
		Timeout: 30 * time.Minute},
	{Name: "defaults-torture", Tier: Full, Seconds: 120, Tests: "e2e/cluster:TortureOnOwnKernels", Env: "LUNAR_MINUTES=1"},
	{Name: "defaults-upgrade", Tier: Full, Seconds: 120, Tests: "e2e/upgrade:UpgradeOnOwnKernels",
		Needs: "last-release", Env: "LUNAR_DEFAULTS=1"},
	{Name: "new-repairs", Tier: Full, Seconds: 180, UserMode: true, Tests: repairSweep, Timeout: 30 * time.Minute,
		Env: newSeeds + " LUNAR_SEEDS=5"},
	{Name: "new-seeds", Tier: Full, Seconds: 45, Jobs: 2, Tests: "unit -internal/seeds", Uses: "seeds.List",
		Env: newSeeds},
}
