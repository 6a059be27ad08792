# The long tests. `make suite NAME=web` makes suite-web; RUN=PATTERN selects among the tests of most.
SUITES := $(shell sed -n 's/^suite-\([a-z-]*\):.*[#][#] .*/\1/p' appliance/test/suites.mk)
.PHONY: $(addprefix suite-,$(SUITES)) changed-suites

SUITE = $(RUNNER) -v -jobs 1 -exec '$(SANDBOX) -host' -run '$(RUN)'
E2E  := ./appliance/test/e2e
OWN_KERNELS := OnOwnKernels$$
GUEST_CACHE = LUNAR_GUEST_CACHE=$${LUNAR_GUEST_CACHE:-$(CURDIR)/build/guest/cache}
FUZZTIME ?= 10s
FENCE_SEEDS ?= 100000
BACKUP_SEEDS ?= 10000
IMPORT_SEEDS ?= 100
MOVE_SEEDS ?= 100000
REPLICA_SEEDS ?= 100000
# The version of github.com/pjd/pjdfstest.
PJDFSTEST ?= 85a8aea
# The version of github.com/kdave/xfstests, a mirror.
XFSTESTS ?= 63a29724

# The suites whose files differ from the commit BASE, by default the last release. web and csi need less than a
# processor each, so they run side by side, with programs that are built already.
changed-suites: test-programs runner
	@suites=$$(appliance/test/changed.sh $(or $(BASE),$(lastword $(RELEASES))) | sed 's/^/suite-/' | xargs); \
	appliance/test/stages.sh $${suites/web suite-csi/web+suite-csi}

# Other names of the suites.
.PHONY: $(addsuffix -test,$(SUITES)) conformance fuzz image-faults cluster-torture cluster-pauses
$(addsuffix -test,$(SUITES)): %-test: suite-%
conformance fuzz image-faults: %: suite-%
cluster-torture cluster-pauses: cluster-%: suite-%

suite-aging: bench-program ## images after many snapshots beside fresh ones, long work beside commands, first writes beside QEMU; wants an idle machine and 38 GiB; RUN=workload,first for parts
	@exec appliance/test/bench/network.sh $(LAB)/bench aging -bin $(BIN) $(if $(RUN),-parts $(RUN))

suite-alert: test-programs runner ## alerts by mail and webhook: a full volume, the sender's death, a lost majority
	@$(PACKAGES) client
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) $(E2E)/alerts

GENERATED_CLIENT := appliance/test/run/testdata/generated
suite-api: test-programs ## kin-openapi validates the description; a client that oapi-codegen makes of it does the steps of `make run`
	@$(PACKAGES) client
	$(FAST) $(GO) -C $(GENERATED_CLIENT) generate
	$(GO) -C $(GENERATED_CLIENT) build -o $(LAB)/
	@$(GO) build -o $(LAB)/ ./appliance/test/run
	@exec $(LAB)/run -bin $(TEST_BIN) -dir $(CURDIR)/build/api-test -once -client $(LAB)/generated

suite-backup: test-programs runner ## backups in full: by NBD under load, to folders, restic and rclone, the drill under multipath in a guest, 10,000 seeds, an increment of 10 GiB (needs 22 GiB)
	@$(PACKAGES) client backup guest
	@$(GUEST_CACHE) LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) -timeout 45m ./appliance/service/backup{,/archive,/destination} $(E2E)/backup
	@LUNAR_LONG=1 $(SUITE) -exec $(SANDBOX) -run '^TestFreeFullDestination$$' ./appliance/daemon
	@LUNAR_SEEDS=$(BACKUP_SEEDS) $(SUITE) -timeout 60m -run '^TestMisbehavingDestination$$' ./appliance/service/backup

suite-bars: test-programs runner ## the bars in tests that no other suite runs; wants an idle machine
	@$(PACKAGES) build client
	@LUNAR_BARS=1 $(IN_MEMORY) $(SUITE) -exec $(SANDBOX) -timeout 30m $(UNIT) $(E2E)/{datapath,hostile,snapshot,terms}

suite-chart: build ## lunar-csi's chart, manifest and examples with helm and kube-apiserver; needs micromamba; UPDATE=1 renders the manifest
	@appliance/test/e2e/csi/chart.sh $(TOOLS)/kubernetes

suite-cluster: test-programs runner ## a cluster's faults one by one against their bars: the machine's end LUNAR_RUNS=10 times; wants an idle machine
	@$(PACKAGES) client
	@LUNAR_RUNS=$${LUNAR_RUNS:-10} LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) -timeout 30m -skip '$(OWN_KERNELS)' $(E2E)/{cluster,terms}

suite-conformance: test-programs ## libiscsi's whole iscsi-test-cu; PEER_TARGET=tgtd or gotgt for another target
	@$(PACKAGES) client $(if $(PEER_TARGET),peers)
	@$(if $(PEER_TARGET),$(GO) build -o $(TEST_BIN)/ ./appliance/test/bench/gotgt)
	@$(GO) build -o $(LAB)/ ./appliance/test/conformance
	@exec $(LAB)/conformance -bin $(TEST_BIN) $(if $(PEER_TARGET),-peer $(PEER_TARGET))

suite-csi: test-programs runner releases ## lunar-csi in a user-mode Linux with open-iscsi and multipath: all of csi-sanity, cut paths, deaths; RUN=TestNode/paths for a part
	@$(PACKAGES) client initiator
	@LUNAR_LONG=1 $(SUITE) -timeout 70m $(E2E)/csi

suite-csi-outages: test-programs runner releases ## lunar-csi's node in a user-mode Linux under restarts of Lunar, a forced detach, a drain, CHAP and an upgrade
	@$(PACKAGES) client initiator
	@LUNAR_LONG=1 LUNAR_CSI_OUTAGES=1 $(SUITE) -timeout 70m $(if $(RUN),,-run TestNodeUnderKubelet) $(E2E)/csi

suite-daytwo: test-programs runner ## three nodes under checked I/O: growth, five weeks of hourly snapshots with kills (LUNAR_HOURS=840), backups; wants an idle machine
	@$(PACKAGES) client
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) -timeout 20m $(E2E)/daytwo

suite-fence: test-programs runner ## fencing: the guard over 50 deaths, 100,000 seeds, a LUN of LIO in a guest under hostile writes, and the suite san
	@$(PACKAGES) client
	@LUNAR_RUNS=50 LUNAR_BARS=1 $(SUITE) -run 'TestStoppedCoordinator|TestDeathToShutdown' ./appliance/node/fence
	@LUNAR_RUNS=50 LUNAR_BARS=1 $(SUITE) $(E2E)/fencing
	@LUNAR_SEEDS=$(FENCE_SEEDS) $(SUITE) -timeout 60m -run '^TestSimulation$$' ./appliance/node/fence
	$(GO) build -o $(TEST_BIN)/ ./appliance/test/guest/fenceprobe
	$(GO) run ./appliance/test/guest/fencetest -bin $(TEST_BIN) -targets LIO
	@$(MAKE) --no-print-directory suite-san

suite-fuzz: needs-go ## each fuzz target for FUZZTIME
	@$(GO) list -f '{{.Dir}}' ./... | while read -r dir; do \
	  { grep -ohE '^func Fuzz[A-Za-z0-9_]+' $$dir/*_test.go 2>/dev/null || true; } | while read -r _ target; do \
	    echo "== $${dir#$(CURDIR)/} $$target"; \
	    $(GO) test $(CHECKED) $$dir -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) </dev/null || exit 1; \
	  done || exit 1; \
	done

suite-guest: test-programs ## a Linux guest booted from a LUN, and its commands against LIO and Lunar
	@$(PACKAGES) client peers
	$(GO) run ./appliance/test/guest/run -bin $(TEST_BIN)

HYPERVISORS_FROM := 9068dce
suite-hypervisors: test-programs runner ## three hosts that are nodes, with open-iscsi and multipath: I/O keeps to its node through an upgrade, kills and a lost SAN path
	@$(PACKAGES) client initiator
	@appliance/test/e2e/upgrade/release.sh $(HYPERVISORS_FROM) build/releases/$(HYPERVISORS_FROM)
	@LUNAR_UPGRADE_FROM=$(CURDIR)/build/releases/$(HYPERVISORS_FROM) $(SUITE) -timeout 60m $(E2E)/hypervisors

suite-image: runner ## virtual machines of the image in software emulation: one managed as a service, and three on a SAN with a hypervisor; wants an idle machine; RUN=TestOne for a part
	@$(PACKAGES) deb image vm
	NO_COMPRESS=1 images/build build/image
	@LUNAR_IMAGE=$$(ls $(CURDIR)/build/image/lunar-*.img | grep -v root.img) \
	$(SUITE) -timeout 90m -run '$(or $(RUN),^Test(One|Firmware|SAN)$$)' $(IMAGE_FLAGS) $(E2E)/image

suite-image-faults: ## the image without a network, with a wrong token, damaged or full state, wrong clocks, broken updates and power cuts: half an hour
	@$(MAKE) --no-print-directory suite-image RUN='^Test(NoNetwork|WrongToken|DamagedState|Enlarged|Clock|PowerCut|Update|FallBack)'

suite-imports: runner ## disks of each format, cut at the lengths of 100 seeds
	@$(PACKAGES) client
	@LUNAR_SEEDS=$(IMPORT_SEEDS) $(SUITE) -timeout 60m -run '^TestCutAnywhere$$' ./appliance/service/transfer/diskfile

suite-kubernetes: test-programs runner ## lunar-csi's chart and image under a real Kubernetes with two nodes; needs micromamba; RUN=TestKubernetes/life for a part
	@$(PACKAGES) client initiator kubernetes
	$(E2E)/kubernetes/programs.sh build/kubernetes
	@LUNAR_KUBERNETES=$(CURDIR)/build/kubernetes $(IN_MEMORY) $(SUITE) -exec $(SANDBOX) -timeout 2h $(E2E)/kubernetes

suite-libvirt: test-programs runner ## the manual's pools and machine under a real libvirtd
	@$(PACKAGES) client libvirt
	@LUNAR_LONG=1 $(SUITE) -run TestLibvirt $(E2E)/proxmox

suite-limits: test-programs runner ## three nodes' sum under an image's limit, its neighbour's latency, the smallest limit; the shares' simulation and mutants; wants an idle machine
	@$(PACKAGES) client
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) $(E2E)/limits
	@LUNAR_LONG=1 LUNAR_SEEDS=$${LUNAR_SEEDS:-2000} $(SUITE) ./appliance/node/throttle

suite-manual: test-programs runner ## the manual's commands as they stand
	@$(PACKAGES) client manual initiator
	@LUNAR_LONG=1 $(SUITE) -timeout 30m $(E2E)/manual

suite-members: test-programs runner ## members in full: state disks that are full, fail or hang; joins at once; a node's return; an evicted node
	@$(PACKAGES) client
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) -timeout 30m $(E2E)/members

suite-model: test-programs runner ## LUNAR_MINUTES=10 of all that changes data or extents, under faults, against a model of each sector, and as long of images that move between two volumes; takes LUNAR_SEED; RUN=TestImageMoves for a part
	@$(PACKAGES) client
	@LUNAR_MINUTES=$${LUNAR_MINUTES:-10} $(SUITE) -timeout 0 -run '^$(or $(RUN),Test(Model|ImageMoves))$$' $(E2E)/model

suite-move: test-programs runner releases ## moves of images in full: a slow destination, a node of an older release, the speed beside qemu-img, the swap's 100,000 seeds and mutants; wants an idle machine and 4 GiB
	@$(PACKAGES) client
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) -exec $(SANDBOX) -timeout 60m $(E2E)/move
	@LUNAR_LONG=1 $(SUITE) -exec $(SANDBOX) -run '^TestMoveKeepsOutOfANewReplica$$' ./appliance/daemon
	@LUNAR_SEEDS=$(MOVE_SEEDS) $(SUITE) -timeout 60m -run '^TestSimulation$$' ./appliance/node/swap
	@LUNAR_LONG=1 $(SUITE) -timeout 30m -run '^TestMutants$$' ./appliance/node/swap

suite-namespace: test-programs runner ## /ClusterStorage in full: pjdfstest and xfstests (checkouts in LUNAR_PJDFSTEST and LUNAR_XFSTESTS, else cloned), and a guest migrated live between nodes
	@$(PACKAGES) build client guest xfstests
	@$(SCRATCH); pjdfstest=$${LUNAR_PJDFSTEST:-$$scratch/pjdfstest} xfstests=$${LUNAR_XFSTESTS:-$$scratch/xfstests}; \
	[ -e $$pjdfstest ] || { git clone -q https://github.com/pjd/pjdfstest $$pjdfstest && git -C $$pjdfstest checkout -q $(PJDFSTEST); }; \
	[ -e $$xfstests ] || { git clone -q https://github.com/kdave/xfstests $$xfstests && git -C $$xfstests checkout -q $(XFSTESTS); }; \
	LUNAR_PJDFSTEST=$$pjdfstest LUNAR_XFSTESTS=$$xfstests LUNAR_LONG=1 \
	$(SUITE) $(PARALLEL) -timeout 60m -run '$(or $(RUN),TestPOSIX|TestXFSTests|TestLiveMigration)' $(E2E)/namespace

suite-networks: test-programs runner ## networks between nodes in full: silent loss, a flapping cable, one IP version, a killed daemon, and what a reconnect costs
	@$(PACKAGES) client
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) $(E2E)/networks

suite-own-kernels: test-programs runner releases ## nodes with kernels of their own in full: a disk that answers after 40 s, disks without a serial number, open-iscsi and multipath
	@$(PACKAGES) client initiator
	@LUNAR_LONG=1 $(SUITE) -timeout 30m -run '$(OWN_KERNELS)' -skip Torture $(E2E)/{cluster,upgrade}

# It measures what users run, so without the checks of invariants.
suite-pauses: TEST_BIN := $(BIN)
suite-pauses: CHECKED :=
suite-pauses: build runner ## how long I/O stands still at moves, deaths and cuts: medians of 10 and the worst beside their aims; wants an idle machine; RUN=TestPausesWithGrants for nodes with kernels of their own only
	@$(PACKAGES) client
	@LUNAR_PAUSES=$${LUNAR_PAUSES:-10} LUNAR_BARS=1 $(SUITE) -timeout 90m -run '^$(or $(RUN),TestPauses)' $(E2E)/cluster

suite-proxmox: export override LUNAR_PVE := $(abspath $(LUNAR_PVE))
suite-proxmox: test-programs runner releases ## the plugin under Proxmox's own code, of which LUNAR_PVE=DIR has checkouts; open-iscsi and multipath on own kernels; RUN=TestPVEMaintenance for a part
	@for name in qemu-server pve-{storage,common,cluster,access-control,apiclient,guest-common,firewall,network,container,ha-manager,manager}; do \
	  [ -d "$$LUNAR_PVE/$$name" ] || { echo "LUNAR_PVE=DIR needs DIR/$$name, a checkout of github.com/proxmox/$$name" >&2; exit 1; }; \
	done
	@$(PACKAGES) client initiator proxmox
	@$(SUITE) -timeout 120m -skip TestLibvirt $(E2E)/proxmox

suite-readme: test-programs runner ## the README's commands as they stand, also those of open-iscsi in a guest
	@$(PACKAGES) client guest
	@$(GUEST_CACHE) $(SUITE) -timeout 40m -run '^TestReadme' $(E2E)/operator

suite-repair: test-programs runner ## repair, defragmentation and TRIM under load in full: ten repairs are cut off at random moments
	@$(PACKAGES) client
	@LUNAR_RUNS=$${LUNAR_RUNS:-10} LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) -timeout 30m $(E2E)/repair
	@LUNAR_LONG=1 $(SUITE) -run '^TestVolumeThatDoesNotMountFencesNobody$$' ./appliance/daemon

ROLES := ./appliance/service/replica/roles
suite-replication: test-programs runner releases ## two clusters with 50 ms and 1 % loss between them: failovers, bad input, and LUNAR_MINUTES=20 of the model's writers under kills and cuts, 4 more minutes on own kernels, 100,000 seeds, the speed (needs 34 GiB); RUN=TestReplication for a part
	@$(PACKAGES) client initiator link
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) -exec $(SANDBOX) -timeout 0 -skip '^Test(Model|ImageMoves)$$' $(E2E)/{replication,model} $(ROLES)
	@[ -n '$(RUN)' ] || GOGC=800 LUNAR_SEEDS=$(REPLICA_SEEDS) $(SUITE) -timeout 60m -run '^TestSimulation$$' $(ROLES)

# NVMe's target has reservations since Linux 6.13.
suite-san: ## two nodes on LIO and nvmet in a guest: paths deleted, away and queueing, frozen coordinators, LUNs that change; RUN=TestPaths for a part
	@$(PACKAGES) san
	@$(MAKE) --no-print-directory beneath KERNEL='-suite trixie-backports -append "bdev_allow_write_mounted=0" -cpus 1' BENEATH='-v -run $(or $(RUN),.) ./appliance/test/e2e/san'
	@$(MAKE) --no-print-directory beneath BENEATH='-v -run TestGrowExt4 ./appliance/daemon ./datapath/filesystem/ext4grow'

# The second version is the first one under another number: what is tested is the way from one to the other.
suite-systemd: runner ## the package under a real systemd in a minimal Debian (systemd-nspawn): units, faults, upgrade, purge
	@$(PACKAGES) deb client nspawn
	systemd/deb/build.sh build/deb/first 0.7~1
	@rm -rf build/deb/second && mkdir -p build/deb/second && cd build/deb/second && dpkg-deb -R ../first/lunar_*.deb tree && \
	sed -i 's/^Version: .*/Version: 0.7~2/' tree/DEBIAN/control && dpkg-deb --root-owner-group -Zgzip -b tree ../first/next.deb
	systemd/deb/root.sh build/systemd/root
	@LUNAR_ROOT=$(CURDIR)/build/systemd/root LUNAR_DEB=$$(echo $(CURDIR)/build/deb/first/lunar_*.deb) \
	LUNAR_DEB_NEXT=$(CURDIR)/build/deb/first/next.deb $(SUITE) $(E2E)/systemd

suite-torture: test-programs runner ## LUNAR_MINUTES=10 of random kills, stops, cuts, slow disks, full state disks, joins, moves and metadata operations under checked direct I/O
	@$(PACKAGES) client
	@LUNAR_MINUTES=$${LUNAR_MINUTES:-10} $(SUITE) -timeout 0 -run '^TestTortureOnOwnKernels$$' $(E2E)/cluster

suite-trace: test-programs runner ## a slow disk and a slow network, each seen in its stage; LUNAR_TRACE_ROUNDS=10: what tracing costs
	@$(PACKAGES) client bench
	@LUNAR_LONG=1 LUNAR_BARS=1 $(SUITE) $(E2E)/trace

# Chromium aborts its requests whenever an interface of the machine comes or goes, so it needs the whole sandbox.
suite-web: test-programs runner ## the web console in a headless Chromium on three nodes, through a failover; its pictures go to build/web
	@$(PACKAGES) client web $$(command -v npm >/dev/null || echo npm)
	@mkdir -p build/oidc && cp appliance/test/e2e/web/provider/* build/oidc/
	cd build/oidc && npm ci --ignore-scripts --no-audit --no-fund
	@LUNAR_OIDC_PROVIDER=$(CURDIR)/build/oidc/provider.mjs LUNAR_LONG=1 LUNAR_SHOTS=$${LUNAR_SHOTS-$(CURDIR)/build/web} \
	$(SUITE) -exec $(SANDBOX) -timeout 45m $(E2E)/web
