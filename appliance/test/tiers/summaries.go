package tiers

// SuiteSummaries describes each suite for `make suite`.
var SuiteSummaries = map[string]string{
	"aging": "images after many snapshots beside fresh ones, long work beside commands, first writes beside " +
		"QEMU; wants an idle machine and 38 GiB",
	"alert": "alerts by mail and webhook: a full volume, the sender's death, a lost majority, planned maintenance",
	"api": "kin-openapi validates the description; a client that oapi-codegen makes of it does the steps of " +
		"`make run`",
	"backup": "backups in full: by NBD under load, to folders, restic and rclone, the drill under multipath in " +
		"a guest, 10,000 seeds, an increment of 10 GiB (needs 22 GiB)",
	"bars": "the bars in tests that no other suite runs; wants an idle machine",
	"chart": "lunar-csi's chart, manifest and examples with helm and kube-apiserver; needs micromamba; " +
		"UPDATE=1 renders the manifest",
	"cluster": "a cluster's faults one by one against their bars: the machine's end LUNAR_RUNS=10 times; wants " +
		"an idle machine",
	"conformance": "libiscsi's whole iscsi-test-cu; PEER_TARGET=tgtd or gotgt for another target",
	"csi": "lunar-csi in a user-mode Linux with open-iscsi and multipath: all of csi-sanity, cut paths, " +
		"deaths; RUN=TestNode/paths for a part",
	"csi-outages": "lunar-csi's node in a user-mode Linux under restarts of Lunar, a forced detach, a drain, CHAP " +
		"and an upgrade",
	"daytwo": "three nodes under checked I/O: growth, five weeks of hourly snapshots with kills " +
		"(LUNAR_HOURS=840), backups; wants an idle machine",
	"disk-errors": "each read, write and flush fails in turn under moves, imports, exports, backups, restores and " +
		"replication, on Linux 6.1; RUN=TestMoveUnderDiskErrors for a part",
	"fence": "fencing: the guard over 50 deaths, 100,000 seeds, a LUN of LIO in a guest under hostile writes, " +
		"fence_ipmilan with a simulated BMC, and the mutants",
	"fuzz":  "each fuzz target for FUZZTIME",
	"guest": "a Linux guest booted from a LUN, and its commands against LIO and Lunar",
	"hypervisors": "three hosts that are nodes, with open-iscsi and multipath: I/O keeps to its node through an " +
		"upgrade, kills and a lost SAN path",
	"image": "virtual machines of the image in software emulation: one managed as a service, and three on a " +
		"SAN with a hypervisor; wants an idle machine; RUN=TestOne for a part",
	"image-faults": "the image without a network, with a wrong token, damaged or full state, wrong clocks, broken " +
		"updates and power cuts: half an hour",
	"imports": "disks of each format, cut at the lengths of 100 seeds",
	"install": "the appliance from its installer ISO to a working cluster, in software emulation",
	"kubernetes": "lunar-csi's chart and image under a real Kubernetes with two nodes; needs micromamba; " +
		"RUN=TestKubernetes/life for a part",
	"libvirt": "the manual's pools and machine under a real libvirtd",
	"limits": "three nodes' sum under an image's limit, its neighbour's latency, the smallest limit; the " +
		"shares' simulation and mutants; wants an idle machine",
	"manual": "the manual's commands as they stand",
	"members": "members in full: state disks that are full, fail or hang; joins at once; a node's return; an " +
		"evicted node",
	"mirror": "mirrored volumes on md RAID1: single and double faults against their bars, replaced disks, bad input, " +
		"the model and the torture, and the parts of the md engine, on Linux 6.1 and 6.12; 100,000 seeds and the " +
		"mutants; wants an idle machine",
	"model": "LUNAR_MINUTES=10 of all that changes data or extents, under faults, against a model of each " +
		"sector, and as long of images that move between two volumes; takes LUNAR_SEED; " +
		"RUN=TestImageMoves for a part",
	"move": "moves of images in full: a slow destination, the speed beside " +
		"qemu-img, the swap's 100,000 seeds and mutants; wants an idle machine and 4 GiB",
	"namespace": "/ClusterStorage in full: pjdfstest and xfstests (checkouts in LUNAR_PJDFSTEST and " +
		"LUNAR_XFSTESTS, else cloned), and a guest migrated live between nodes",
	"networks": "networks between nodes in full: silent loss, a flapping cable, one IP version, a killed daemon, " +
		"what a reconnect costs, MTU black holes, new addresses, local bridges, a bond with a VLAN",
	"outages": "faults that hit all nodes at once, with default settings: power cuts, network outages, stalled state " +
		"disks, and an array that pauses, loses a path or starts late",
	"own-kernels": "nodes with kernels of their own in full: a disk that answers after 40 s, disks without a serial " +
		"number, open-iscsi and multipath",
	"pauses": "how long I/O stands still at moves, deaths and cuts: medians of 10 and the worst beside their " +
		"aims; wants an idle machine; RUN=TestPausesWithGrants for nodes with kernels of their own only",
	"proxmox": "the plugin under Proxmox's own code, of which LUNAR_PVE=DIR has checkouts; open-iscsi and " +
		"multipath on own kernels; RUN=TestPVEMaintenance for a part",
	"readme": "the README's commands as they stand, also those of open-iscsi in a guest",
	"release": "`make deb` on Debian 12 and 13, from a clone and an archive, with lintian and an upgrade; " +
		"`make release` and its directory; needs micromamba",
	"repair": "repair, defragmentation and TRIM under load in full: ten repairs are cut off at random moments; " +
		"the online check in a guest",
	"replication": "two clusters with 50 ms and 1 % loss between them: failovers, bad input, and LUNAR_MINUTES=20 of" +
		" the model's writers under kills and cuts, 4 more minutes on own kernels, 100,000 seeds, the " +
		"speed (needs 34 GiB); RUN=TestReplication for a part",
	"san": "two nodes on LIO and nvmet in a guest: paths counted, deleted, away and queueing, frozen coordinators, " +
		"LUNs that change; SAN connections and fence devices; RUN=TestPaths for a part",
	"scale": "2,000 busy images on three nodes, the growth of costs with the LUNs, 16 nodes with 32 volumes, " +
		"and the rows of limits.md at their real values",
	"size": "a fragmented image of 1 TiB beside one of 10 GiB, at 1 ms of disk latency: stalls, direct reads, lists, " +
		"memory and the estimate of a check; wants an idle machine",
	"systemd": "the package under a real systemd in a minimal Debian (systemd-nspawn): units, faults, upgrade, " +
		"purge",
	"torture": "LUNAR_MINUTES=10 of random kills, stops, cuts, slow disks, full state disks, joins, moves and " +
		"metadata operations under checked direct I/O",
	"trace": "a slow disk and a slow network, each seen in its stage; LUNAR_TRACE_ROUNDS=10: what tracing " +
		"costs",
	"web": "the web console in a headless Chromium on three nodes, through a failover; its pictures go to " +
		"build/web",
}
