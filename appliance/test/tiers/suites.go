package tiers

import (
	"cmp"
	"time"
)

const (
	guestEnv = "LUNAR_GUEST_CACHE=$CACHE/guest"
	// trixieEnv gives the nodes Debian 13's kernel, Linux 6.12.
	trixieEnv = " LUNAR_UML=$CACHE/uml/trixie"
	// aboutSecondKernel is the code that depends on the version of md and nbd.
	aboutSecondKernel = aboutEngine + " test/uml.sh"
	aboutScale        = "datapath/wire node/export node/reconcile e2e/scale"
	aboutSize         = "datapath/coordinator datapath/layout datapath/filesystem " +
		"service/snapshotspace service/repair e2e/size"
	// aboutMirrorHosts is what a mirror needs from the unit's sandbox and from udev.
	aboutMirrorHosts = "systemd/lunard.service node/mirror/kernel.go datapath/gate/gateproc datapath/device/nbddev"
	// soakTimeout is for tests whose duration LUNAR_MINUTES sets. They have deadlines of their own.
	soakTimeout = 7 * 24 * time.Hour
)

// longParts holds the parts that only suites have. About names the code that a part examines in depth. Code that the
// part merely runs through is covered by the other tiers.
var longParts = inSuites([]Part{
	agingPart("counts"),
	agingPart("counts-first"),
	agingPart("counts-many"),
	agingPart("counts-growth"),
	agingPart("holes"),
	agingPart("increment"),
	timed(agingPart("workload")),
	timed(agingPart("healed")),
	timed(agingPart("beside")),
	timed(agingPart("first")),
	timed(agingPart("many")),
	timed(agingPart("growth")),

	{Name: "alert", Tests: "e2e/alerts", Env: longWithBars, About: "service/alerts"},
	{Name: "api", Make: "generated-client", About: "control/openapi test/run"},

	{Name: "backup", Tests: "service/backup service/backup/archive service/backup/destination e2e/backup",
		Debian: "backup guest", Env: longWithBars + " " + guestEnv, HostNetwork: true, OnDisk: true, About: "service/backup"},
	{Name: "backup-full-disk", Suite: "backup", Tests: "daemon:FreeFullDestination", Debian: "backup", Env: long,
		About: "service/backup"},
	{Name: "install-destinations", Suite: "install", Tests: "e2e/destinations e2e/web:NamedDestination",
		Debian: "shares web", Needs: "minio", Env: long + " LUNAR_MINIO=$ROOT/build/minio/bin/minio", OnDisk: true,
		About: "service/backup/named service/backup/destination machine/shares test/lab/backupserver"},
	{Name: "backup-seeds", Suite: "backup", Tests: "service/backup:MisbehavingDestination|RacingClusters",
		Env: "LUNAR_SEEDS=10000 " + newSeeds, About: "service/backup"},

	{Name: "bars-unit", Suite: "bars", Tests: "unit", Uses: "bars", PerPackage: true, Debian: "build",
		Env: "LUNAR_BARS=1", Timed: true},
	{Name: "bars-e2e", Suite: "bars", Tests: "e2e/hostile e2e/snapshot -e2e/snapshot:CopyBeforeWrite.* e2e/terms", Uses: "bars",
		Env: "LUNAR_BARS=1", About: "datapath iscsi service/snapshot", Timed: true},
	{Name: "bars-web", Suite: "bars", Tests: "e2e/web:History|ManyImagesAndPoints", Debian: "web", Env: longWithBars,
		About: "control/web", Timed: true},
	{Name: "chart", Make: "chart", About: "integrations/csi/chart integrations/csi/examples e2e/csi/chart.sh"},
	{Name: "cluster", Tests: "e2e/cluster e2e/terms -e2e/cluster:Pauses.*|TortureOnMirror|" + ownKernels,
		Env: longWithBars + " LUNAR_RUNS=10", OnDisk: true, About: "node/failover node/lease cluster/elections"},
	{Name: "cluster-failover", Suite: "cluster", Tests: "e2e/cluster:CoordinatorDies.*|CoordinatorLosesPath.*|GuardDies.*",
		Env: longWithBars + " LUNAR_RUNS=10", About: "node/failover node/lease cluster/elections"},
	{Name: "csi-outages", Tests: "e2e/csi:NodeUnderKubelet", Debian: "initiator", Needs: "releases",
		Env: long + " LUNAR_CSI_OUTAGES=1", About: "integrations/csi/driver integrations/csi/host"},
	{Name: "daytwo", Tests: "e2e/daytwo", Env: longWithBars, OnDisk: true, About: "service/schedule e2e/daytwo"},
	{Name: "disk-errors", Tests: serviceFaults, UserMode: true, Jobs: 3, Env: long,
		About: "service/move/mover service/transfer/service.go service/transfer/replace.go service/backup/destination " +
			"service/replica/points datapath/device/faultdisk datapath/filesystem/extents.go"},
	{Name: "disk-errors-chains", Suite: "disk-errors", Tests: chainFaults, UserMode: true, Env: long,
		About: "datapath/coordinator"},

	{Name: "fence-deaths", Suite: "fence", Tests: "node/fence", UserMode: true,
		Env: "LUNAR_BARS=1 LUNAR_RUNS=50", About: "node/fence"},
	{Name: "fence-proofs", Suite: "fence", Tests: "e2e/fencing", Env: "LUNAR_BARS=1 LUNAR_RUNS=50", OnDisk: true,
		About: "node/fence"},
	{Name: "fence-seeds", Suite: "fence", Tests: "node/fence:Simulation", Env: "LUNAR_SEEDS=100000 " + newSeeds,
		About: "node/fence"},
	{Name: "fence-mutants", Suite: "fence", Tests: "node/fence/...:Mutants", Env: long, About: "node/fence"},
	{Name: "fence-bmc", Suite: "fence", Tests: "e2e/systemd:FenceByBMC", Debian: "deb nspawn bmc",
		Needs: "test-debs fencing-root", HostNetwork: true, OnDisk: true, About: "node/fence appliance/internal/rootcmd",
		Env: "LUNAR_BMC=1 LUNAR_ROOT=$CACHE/systemd/fencing-root LUNAR_DEB=$ROOT/build/deb/first/lunar_*.deb"},
	{Name: "fence-lio", Suite: "fence", Make: "fence-lio", About: "node/fence test/guest/fencetest test/guest/fenceprobe"},

	{Name: "fuzz", Make: "fuzz-targets", Tests: "unit:Fuzz.*", PerPackage: true},
	{Name: "guest-commands", Suite: "guest", Make: "guest-commands", About: "iscsi/scsi test/guest/run test/guest/scripts"},
	{Name: "guest-tools", Suite: "guest", Tests: "test/guest test/guest/beneath", Debian: "guest beneath peers",
		Env: "LUNAR_GUEST=$CACHE/guest", HostNetwork: true, OnDisk: true, About: "test/guest/image"},
	{Name: "hypervisors", Tests: "e2e/hypervisors", Debian: "initiator", Needs: "last-release",
		Env: "LUNAR_UPGRADE_FROM=$CACHE/releases/$LAST_RELEASE", About: "systemd/hypervisor e2e/hypervisors"},

	{Name: "image-machines", Suite: "image", Tests: "e2e/image:One|Firmware|SAN|SecureBoot|DamagedKernel|SupersededPackage",
		Debian: "deb image vm", Needs: "test-image", Env: imageEnv, HostNetwork: true, OnDisk: true,
		About: "images systemd/appliance"},
	{Name: "image-from-release", Suite: "install", Tests: "e2e/image:FromRelease", Debian: "deb image vm",
		Needs: "test-image release-image", Env: imageEnv + " LUNAR_RELEASE_IMAGE=$CACHE/releases/$LAST_RELEASE.img",
		HostNetwork: true, OnDisk: true, About: "images"},
	{Name: "image-faults", Tests: "e2e/image:NoNetwork|WrongToken|DamagedState|Enlarged|ClockAhead|PowerCut|Update|FallBack",
		Debian: "deb image vm", Needs: "test-image", Env: imageEnv, HostNetwork: true, OnDisk: true,
		About: "machine images/initrd images/grub.cfg"},

	{Name: "install-browser", Suite: "install", Tests: "e2e/image:BrowserSetup", Debian: "deb dhcp image shares vm web",
		Needs: "test-image", Env: imageEnv, OnDisk: true, About: "machine/console machine/firstboot"},
	{Name: "imports", Tests: "service/transfer/diskfile:CutAnywhere", Env: "LUNAR_SEEDS=100 " + newSeeds,
		About: "service/transfer/diskfile"},
	{Name: "install-iso", Suite: "install", Tests: "e2e/image:ISO.*", Debian: "deb image vm", Needs: "test-image",
		Env: imageEnv, HostNetwork: true, OnDisk: true, About: "images/iso machine/install"},
	{Name: "kubernetes", Tests: "e2e/kubernetes", Debian: "initiator kubernetes", Needs: "kubernetes-programs",
		Env: "LUNAR_KUBERNETES=$ROOT/build/kubernetes", About: "integrations/csi/chart/templates e2e/kubernetes " +
			"integrations/csi/driver integrations/csi/host"},
	{Name: "libvirt", Tests: "e2e/proxmox:Libvirt", Debian: "libvirt", Env: long, HostNetwork: true, OnDisk: true,
		About: "docs/reference/libvirt.md"},
	{Name: "limits", Tests: "e2e/limits node/throttle", Env: longWithBars + " LUNAR_SEEDS=2000 " + newSeeds,
		OnDisk: true, About: "node/throttle"},
	{Name: "maintenance", Suite: "install", Tests: "e2e/maintenance", Debian: "shares", Needs: "minio",
		Env: long + " LUNAR_MINIO=$ROOT/build/minio/bin/minio", OnDisk: true,
		About: "service/rollout service/machines machine/maintenance machine/support machine/slot machine/restart"},
	{Name: "maintenance-seeds", Suite: "install", Tests: "service/rollout/steps",
		Env: long + " LUNAR_SEEDS=10000 " + newSeeds, About: "service/rollout/steps"},
	{Name: "maintenance-machines", Suite: "install", Tests: "e2e/image:RollingUpdate", Debian: "deb image vm",
		Needs: "test-image", Env: imageEnv, HostNetwork: true, OnDisk: true, Timeout: 3 * time.Hour,
		About: "service/rollout machine/maintenance"},
	{Name: "maintenance-clock", Suite: "install", Tests: "e2e/image:SlowClockCleanup", Debian: "deb image vm",
		Needs: "test-image", Env: imageEnv, About: "e2e/image/slow_clock_test.go"},
	{Name: "members", Tests: "e2e/members", Env: longWithBars, OnDisk: true, About: "cluster/members cluster/etcd"},

	{Name: "mirror-seeds", Suite: "mirror", Tests: "node/mirror/raid:Simulation",
		Env: "LUNAR_SEEDS=100000 " + newSeeds, About: "node/mirror datapath/gate/machine"},
	{Name: "mirror-mutants", Suite: "mirror", Env: long, About: "node/mirror datapath/gate/machine",
		Tests: "node/mirror/raid:Mutants datapath/gate/machine:Mutants"},
	{Name: "mirror-md-trixie", Suite: "mirror", Tests: mdPackages, UserMode: true, Needs: "uml-trixie", Env: trixieEnv,
		Debian: "md", About: aboutMD},
	{Name: "mirror-faults", Suite: "mirror", Tests: "e2e/mirror:Mirror|Faults|Outages", Env: longWithBars,
		About: aboutMirrors + " " + aboutFailover},
	{Name: "mirror-daytwo", Suite: "mirror", Tests: "e2e/mirror -e2e/mirror:Mirror|Faults|Outages", Env: longWithBars,
		Debian: "md", About: aboutMirrors + " node/volumes service/volumeops"},
	{Name: "mirror-conversion", Suite: "mirror", Tests: "e2e/upgrade:Conversion.*", Needs: "releases", Env: long,
		About: "node/mirror datapath/drbdmeta service/rollout machine/restart"},
	{Name: "mirror-services", Suite: "mirror", Tests: "e2e/csi:OnMirror e2e/replication:OnMirror e2e/web:OnMirror",
		Debian: "link web", Env: long + " LUNAR_SHOTS=$ROOT/build/web",
		About: aboutMirrors + " control/web/assets/pages/mirror.js"},
	{Name: "mirror-image", Suite: "mirror", Tests: "e2e/image:OnMirror", Debian: "deb image vm", Needs: "test-image",
		Env: imageEnv, HostNetwork: true, OnDisk: true, About: aboutMirrorHosts},
	{Name: "mirror-package", Suite: "mirror", Tests: "e2e/systemd:OnMirror", Debian: "deb nspawn",
		Needs: "test-debs server-root", About: aboutMirrorHosts + " systemd/deb",
		Env: "LUNAR_SERVER_ROOT=$CACHE/systemd/server-root LUNAR_DEB=$ROOT/build/deb/first/lunar_*.deb"},
	{Name: "mirror-model", Suite: "mirror", Tests: "e2e/model:ModelOnMirror", Env: long + " LUNAR_MINUTES=5",
		Timeout: soakTimeout, About: aboutMirrors},
	{Name: "mirror-torture", Suite: "mirror", Tests: "e2e/cluster:TortureOnMirror", Env: long + " LUNAR_MINUTES=5",
		Timeout: soakTimeout, About: aboutMirrors},
	{Name: "mirror-faults-trixie", Suite: "mirror", Tests: "e2e/mirror:Faults|Outages", Needs: "uml-trixie",
		Env: longWithBars + trixieEnv, About: aboutSecondKernel},
	{Name: "mirror-daytwo-trixie", Suite: "mirror", Debian: "md", About: aboutSecondKernel,
		Tests: "e2e/mirror:Sectors|HelperProcesses|Grow|Replacement", Needs: "uml-trixie", Env: longWithBars + trixieEnv},
	{Name: "mirror-trixie-conversion", Suite: "mirror", Tests: "e2e/upgrade:Conversion.*", Needs: "releases uml-trixie",
		Env: long + trixieEnv, About: aboutSecondKernel},
	{Name: "mirror-soak-trixie", Suite: "mirror", Tests: "e2e/model:ModelOnMirror e2e/cluster:TortureOnMirror",
		Needs: "uml-trixie", Env: long + " LUNAR_MINUTES=5" + trixieEnv, Timeout: soakTimeout,
		About: aboutSecondKernel},

	{Name: "model-sectors", Suite: "model", Tests: "e2e/model:Model", Env: "LUNAR_MINUTES=10", OnDisk: true,
		Timeout: soakTimeout, About: aboutDataPath + " service/snapshot service/repair"},
	{Name: "model-mutants", Suite: "model", Tests: "datapath/coordinator:ChainMutants", Env: long,
		About: "datapath/coordinator/internal/chain"},
	{Name: "model-mux-mutants", Suite: "model", Tests: "datapath/wire/mux:Mutants datapath/volume:MutantsOfSender", Env: long,
		PerPackage: true},
	{Name: "model-cache-mutants", Suite: "model", Env: long, PerPackage: true,
		Tests: "e2e/datapath:MutantsOfReadCache datapath/volume:MutantsOfDelegations " +
			"datapath/coordinator:MutantsOfDelegations"},
	{Name: "model-moves", Suite: "model", Tests: "e2e/model:ImageMoves", Env: "LUNAR_MINUTES=10", OnDisk: true,
		Timeout: soakTimeout, About: aboutMoves},

	{Name: "move", Tests: "e2e/move daemon:MoveKeepsOutOfANewReplica", Env: longWithBars,
		OnDisk: true, Jobs: 3, About: aboutMoves},
	{Name: "move-seeds", Suite: "move", Tests: "node/swap:Simulation", Env: "LUNAR_SEEDS=100000 " + newSeeds,
		About: "node/swap"},
	{Name: "move-mutants", Suite: "move", Tests: "node/swap:Mutants datapath/volume:Mutants", Env: long, PerPackage: true},

	{Name: "namespace", Tests: "e2e/namespace:POSIX|XFSTests|LiveMigration", Debian: "build guest xfstests",
		Needs: "posix-tests", Env: long + " LUNAR_PJDFSTEST=$ROOT/build/_pjdfstest LUNAR_XFSTESTS=$ROOT/build/_xfstests",
		HostNetwork: true, OnDisk: true, About: "service/clusterfs"},
	// The product misses its goal, as figures.md says, so the part enforces the level that it reaches.
	{Name: "namespace-speed", Suite: "namespace", Tests: "e2e/namespace:Speed", Env: "LUNAR_RUNS=3",
		OnDisk: true, About: "service/clusterfs", Timed: true},
	{Name: "networks", Tests: "e2e/networks", Env: longWithBars, About: "netft node/networks bpf/heartbeat"},
	{Name: "node-network", Suite: "install", Tests: "e2e/web:NodeNetwork.*", Debian: "web dhcp",
		Needs: "network-root releases", About: "machine/netconfig",
		Env: "LUNAR_NETWORK_ROOT=$CACHE/systemd/network-root LUNAR_UPGRADE_FROM=$CACHE/releases/$LAST_RELEASE"},
	{Name: "node-network-seeds", Suite: "install", Tests: "machine/netconfig:Simulation",
		Env: "LUNAR_SEEDS=3000 " + newSeeds, About: "machine/netconfig"},
	{Name: "outages", Tests: "e2e/outages", Debian: "initiator", Needs: "releases", Env: longWithBars,
		About: "node/volumes node/failover node/reconcile node/lease cluster/elections datapath/volume"},
	{Name: "own-kernels", Tests: "e2e/cluster:" + ownKernels + " -e2e/cluster:Torture.*",
		Debian: "initiator", Env: long, About: "datapath/coordinator datapath/device node/volumes"},
	{Name: "pauses", Tests: "e2e/cluster:Pauses.*", Build: Production, Needs: "build", OnDisk: true,
		Env: "LUNAR_BARS=1 LUNAR_PAUSES=10 LUNAR_BIN=$ROOT/build/bin", About: "node/failover node/lease",
		Timed: true},
	{Name: "proxmox", Tests: "e2e/proxmox -e2e/proxmox:Libvirt", Debian: "initiator proxmox",
		Needs: "proxmox-checkouts releases", Env: long, HostNetwork: true, OnDisk: true, About: "integrations/proxmox"},
	{Name: "readme", Tests: "e2e/operator:Readme.*", Debian: "guest", Env: guestEnv, HostNetwork: true, OnDisk: true,
		About: "docs/connect.md"},
	{Name: "release-packages", Suite: "release", Tests: "e2e/systemd:MakeDeb", Debian: "deb nspawn",
		Needs: "debian-roots old-debs", Env: "LUNAR_ROOTS=$CACHE/systemd LUNAR_OLD_DEBS=$CACHE/debs/612151b",
		HostNetwork: true, OnDisk: true, About: "systemd integrations/proxmox/deb"},
	{Name: "release-directory", Suite: "release", Tests: "e2e/systemd:Release.*", Debian: "deb nspawn image release oci",
		Needs: "debian-roots test-release helm", HostNetwork: true, OnDisk: true,
		Env:   "LUNAR_ROOTS=$CACHE/systemd LUNAR_TEST_RELEASE=$ROOT/build/_test-release LUNAR_HELM=$CACHE/tools/helm/bin/helm",
		About: "release docs/development/release.md images/build systemd/deb/build.sh integrations/csi/Containerfile"},
	{Name: "repair", Tests: "e2e/repair daemon:VolumeThatDoesNotMountFencesNobody", Env: longWithBars + " LUNAR_RUNS=10",
		OnDisk: true, About: "service/repair"},
	{Name: "repair-online", Suite: "repair", Make: "repair-online",
		Tests: "datapath/filesystem:Scrub.* datapath/coordinator:Scrub.* daemon:OnlineCheck",
		About: "datapath/filesystem/scrub.go datapath/filesystem/xfs_survey.go " +
			"datapath/coordinator/internal/maintenance/check.go datapath/coordinator/internal/extentmap/inspection.go " +
			"service/repair/online.go"},

	{Name: "replication", Tests: "e2e/replication -e2e/replication:OnMirror service/replica/roles",
		Debian: "initiator link", Needs: "releases",
		Env: longWithBars, OnDisk: true, Jobs: 3, About: "service/replica service/site"},
	{Name: "replication-model", Suite: "replication", Tests: "e2e/model:Replication.*", Debian: "initiator link",
		Env: longWithBars, OnDisk: true, Timeout: soakTimeout, About: "service/replica"},
	{Name: "replication-seeds", Suite: "replication", Tests: "service/replica/roles:Simulation",
		Env: "LUNAR_SEEDS=100000 GOGC=800 " + newSeeds, About: "service/replica/roles"},

	{Name: "san-paths", Suite: "san", Make: "san-paths", Tests: "e2e/san datapath/device/loopdev:ProtectedMounts",
		About: "datapath/device node/fence service/sanpaths e2e/san"},
	{Name: "san-connect", Suite: "san", Tests: "e2e/connect e2e/web:SANPanel|FencingPanel", Debian: "initiator bmc web",
		Env:   webEnv,
		About: "machine/san machine/firmware service/sanconnect service/fencedevices node/fence e2e/connect"},
	{Name: "san-ext4", Suite: "san", Make: "san-ext4", Tests: "daemon:GrowExt4.* datapath/filesystem/ext4grow:GrowExt4.*",
		About: "datapath/filesystem/ext4grow"},
	{Name: "scale-mutants", Suite: "scale", Tests: "node/export:Mutants", Env: long, About: "node/export cluster/elections"},
	{Name: "scale", Tests: "e2e/scale", Build: Production, Needs: "build releases", Env: longWithBars + " LUNAR_BIN=$ROOT/build/bin",
		About: aboutScale, Timed: true},
	// Parts named *-counts repeat the tests of a Timed part that assert counts. They only report the timed figures.
	{Name: "scale-counts", Suite: "scale", Tests: "e2e/scale:BusyImages|NodeSubset|LimitOfRegistrations",
		Build: Production, Needs: "build", Env: long + " LUNAR_BIN=$ROOT/build/bin", About: aboutScale},
	{Name: "scale-limits", Suite: "scale", Tests: "unit", Uses: "limittest.Long", Debian: "build", Env: long,
		About: "docs/reference/limits.md cluster/records cluster/store internal/limittest"},
	{Name: "size", Tests: "e2e/size", Build: Production, Needs: "build releases", Debian: "link", OnDisk: true,
		Env:   longWithBars + " LUNAR_BIN=$ROOT/build/bin",
		About: aboutSize, Timed: true},
	{Name: "size-counts", Suite: "size", Build: Production, Needs: "build", Debian: "link", OnDisk: true,
		Tests: "e2e/size:ExtentsUnderSnapshots|Memory.*|CostOfSnapshot.*|CostOfIncrementalBackup|CostOfReplicationPoint",
		Env:   long + " LUNAR_RUNS=1 LUNAR_BIN=$ROOT/build/bin", About: aboutSize},
	{Name: "torture", Tests: "e2e/cluster:TortureOnOwnKernels", Env: "LUNAR_MINUTES=10", OnDisk: true,
		Timeout: soakTimeout, About: aboutFailover},
	{Name: "trace", Tests: "e2e/trace", Debian: "bench", Env: longWithBars, OnDisk: true,
		About: "bpf/iotrace datapath/trace", Timed: true},
})

// agingPart returns the part that runs one measurement of `bench aging`.
func agingPart(name string) Part {
	return Part{Name: "aging-" + name, Suite: "aging", Make: "aging-" + name,
		About: "datapath/coordinator test/bench/aging.go"}
}

func timed(p Part) Part {
	p.Timed = true
	return p
}

// inSuites puts parts into the tier Long. By default a part's suite has the part's name.
func inSuites(parts []Part) []Part {
	for i := range parts {
		p := &parts[i]
		p.Tier = Long
		p.Suite = cmp.Or(p.Suite, p.Name)
		p.Seconds = cmp.Or(p.Seconds, longMinutes[p.Name]*60)
		p.Timeout = cmp.Or(p.Timeout, 2*time.Hour)
	}
	return parts
}
