# Lunar's targets; `make` alone lists them. Each installs the Debian packages that it lacks.
# Needs: Debian 12 or newer, root, Go 1.26 or newer.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

GO       ?= go
GO_VERSION := 1.26.8
# The underscore keeps the toolchain's sources out of ./...
GO_DIR   := $(CURDIR)/build/_go
export PATH := $(GO_DIR)/bin:$(PATH)
# The same settings for programs, tests, tools and packages, so that Go compiles everything once.
# For a debugger, build with the go command itself.
export GOFLAGS := $(sort -trimpath -gcflags=all=-dwarf=false $(shell $(GO) env GOFLAGS 2>/dev/null))
export CGO_ENABLED := 0
# Compilers and the linter trade memory for a quarter of their time.
FAST     := GOGC=400
# Tests, and the programs that they run, check invariants in the code. What users run and what is measured does not.
CHECKED  := -tags invariants
# go vet's checks are part of `make lint`.
GOTEST    = $(FAST) nice $(GO) test $(CHECKED) -vet=off -count=1 -exec $(CURDIR)/appliance/test/exec.sh
TOOLS    := $(CURDIR)/build/tools
BIN      := $(CURDIR)/build/bin
TEST_BIN := $(CURDIR)/build/test-bin
LAB      := $(CURDIR)/build/lab
LINT_VERSION := v2.12.2
LINT     := $(TOOLS)/golangci-lint-$(LINT_VERSION)
PACKAGES := appliance/test/packages.sh
SOURCES  := appliance bpf datapath integrations internal iscsi netft
FUZZTIME ?= 10s
FENCE_SEEDS ?= 100000
# The version of github.com/pjd/pjdfstest.
PJDFSTEST ?= 85a8aea
# The version of github.com/kdave/xfstests, a mirror.
XFSTESTS ?= 63a29724
# giouring reaches into package syscall, which the linker refuses without this.
PEER     := -tags giouring -ldflags=-checklinkname=0
SCRATCH_IN = /tmp
race-netft race-rest e2e: SCRATCH_IN = $$(appliance/test/scratch.sh)
# TMPDIR is ours alone, so that what is left behind can be told from what others do here.
SCRATCH   = scratch=$$(mktemp -d $(SCRATCH_IN)/lunar.XXXXXX) && trap 'rm -rf $$scratch' EXIT && export TMPDIR=$$scratch

.PHONY: deb systemd-test beneath direct
.PHONY: web-test trace-test image
.PHONY: help build run test packages race-build race-netft race-disk race-rest manual-test bench bench-growth bench-api conformance guest-test fence-test demo cluster-test cluster-torture namespace-test networks-test backup-test repair-test generated format vet lint race peer e2e fuzz clean

help: ## list the targets
	@awk -f appliance/test/help.awk Makefile

.PHONY: go needs-go readme-test
go: ## install Go 1.26 below build/, for a machine without it
	@appliance/test/go.sh $(GO_DIR) $(GO_VERSION)

# From 1.21 on the go command fetches the version that go.mod asks for.
build test-programs test deb image: needs-go
needs-go:
	@$(GO) list -m >/dev/null || { echo 'Lunar needs Go 1.26 or newer: `make go` installs it' >&2; exit 1; }

build: ## build lunard, lunarctl and lunar-csi into build/bin
	$(FAST) $(GO) build -o $(BIN)/ ./appliance/cmd/... ./integrations/csi/cmd/...

.PHONY: test-programs
test-programs:
	$(FAST) $(GO) build $(CHECKED) -o $(TEST_BIN)/ ./appliance/cmd/... ./integrations/csi/cmd/...

run: build ## serve a volume in a file to a real initiator and check it; ONCE=1 stops there
	@$(PACKAGES) client
	@$(GO) build -o $(LAB)/ ./appliance/test/run
	@exec $(LAB)/run -bin $(BIN) -dir $(CURDIR)/build/run $(if $(ONCE),-once) $(if $(ADDRESS),-address $(ADDRESS))

test: ## everything that CI checks, in stages that run side by side; SERIAL=1 on a slow or shared machine
	@appliance/test/stages.sh

packages:
	@$(PACKAGES) build client beneath deb image vm

# It works on a copy, since other stages compile this tree at the same time.
generated: ## check that generated code is current
	@$(PACKAGES) build
	@$(SCRATCH); mkdir $$scratch/tree; cp -r go.mod go.sum $(SOURCES) $$scratch/tree; $(FAST) $(GO) -C $$scratch/tree generate ./...; \
	for folder in $(SOURCES); do diff -rq $$folder $$scratch/tree/$$folder || { echo 'generated code is stale: run go generate ./...'; exit 1; }; done

format: ## check gofmt
	@out=$$(gofmt -l $(SOURCES)); [ -z "$$out" ] || { echo "gofmt: $$out"; exit 1; }

vet: ## go vet alone
	$(GO) vet -tags giouring,invariants ./...

# The cache names files by their full paths, so that of another checkout gives false findings.
lint: $(LINT) ## golangci-lint with go vet's checks, and the table of layers
	$(GOTEST) ./appliance/arch
	GOLANGCI_LINT_CACHE=$(CURDIR)/build/_lint $(FAST) $(LINT) run --allow-parallel-runners --build-tags giouring,invariants ./...

$(LINT):
	$(FAST) appliance/test/linter.sh $(LINT_VERSION) $@

# In both lists the packages that take longest come first.
UNIT = $$($(GO) list ./appliance/daemon ./datapath/coordinator ./appliance/cluster/... ./... | grep -v /appliance/test)
E2E  = $$($(GO) list $(addprefix ./appliance/test/,e2e/cluster e2e/namespace e2e/datapath e2e/transfer ...) | grep -v /e2e/model)
# Tests whose nodes have kernels of their own. These take most of a processor, and run in a stage by themselves.
OWN_KERNELS := OnOwnKernels$$

race-build:
	@CGO_ENABLED=1 $(FAST) $(GO) build $(CHECKED) -race $(UNIT)

# These tests need files that can be zeroed in place, which files in memory cannot.
ON_DISK := datapath/uring|datapath/device|datapath/coordinator

race: race-netft race-disk race-rest ## unit tests with the race detector
race-netft: PICK = -x lunar/netft
race-disk: PICK = -E '$(ON_DISK)'
race-rest: PICK = -v -E '/netft$$|appliance/arch|$(ON_DISK)'
race-netft race-disk race-rest:
	@$(PACKAGES) build client
	@$(SCRATCH); CGO_ENABLED=1 $(GOTEST) -race -p $(if $(filter race-disk,$@),1,3) -parallel 4 -timeout 20m \
	$$(grep $(PICK) <<<"$(UNIT)"); \
	TMPDIR= appliance/test/leftovers.sh $$scratch

# Packages with tests of direct I/O.
DIRECT := appliance/test/e2e/datapath appliance/test/e2e/terms
# What `make beneath` runs: packages, and flags of go test.
BENEATH ?= $(addprefix ./,$(DIRECT)) ./appliance/daemon
# And its kernel, by flags of appliance/test/guest/beneath; by default that of this machine's Debian.
KERNEL ?=

$(LAB)/beneath: $(wildcard appliance/test/guest/*.go appliance/test/guest/beneath/*)
	$(GO) build -o $(LAB)/ ./appliance/test/guest/beneath

direct: ## tests of direct I/O by nodes that share a kernel, which is a user-mode Linux
	@$(PACKAGES) client
	@$(GO) build -o $(LAB)/ ./appliance/test/guest/usermode
	@$(SCRATCH); for folder in $(DIRECT); do \
	  $(FAST) $(GO) test $(CHECKED) -vet=off -exec $(LAB)/usermode -count=1 -timeout 15m -run "$$(appliance/test/guest/beneath/direct.sh $$folder)" ./$$folder; \
	done; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

beneath: test-programs $(LAB)/beneath ## whole packages in a virtual machine; BENEATH='./datapath/volume -run One' for others, KERNEL='-suite trixie -append bdev_allow_write_mounted=0' for a kernel that protects mounts
	@$(PACKAGES) build client beneath
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) $(LAB)/beneath $(KERNEL) -limit 2h -share \
	$(GO) test $(CHECKED) -vet=off -exec $(LAB)/beneath -p 1 -count=1 -timeout 110m $(BENEATH); \
	TMPDIR= appliance/test/leftovers.sh $$scratch

peer: ## the engine against giouring: differential tests
	@$(SCRATCH); $(GOTEST) $(PEER) -tags giouring,invariants -timeout 5m ./datapath/uring/...; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

e2e: test-programs ## real clients against a real lunard
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) $(GOTEST) -p 3 -timeout 20m -skip '$(OWN_KERNELS)' $(E2E); \
	TMPDIR= appliance/test/leftovers.sh $$scratch

.PHONY: own-kernels own-kernels-test model-test
own-kernels: test-programs ## short runs of the model, the torture and other tests whose nodes have kernels of their own
	@$(PACKAGES) client
	@$(SCRATCH); export LUNAR_BIN=$(TEST_BIN); $(GOTEST) -timeout 20m -run '$(OWN_KERNELS)' ./appliance/test/e2e/cluster; \
	$(GOTEST) -timeout 20m ./appliance/test/e2e/model; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

own-kernels-test: test-programs ## nodes with kernels of their own in full: a disk that answers after 40 s, disks without a serial number, open-iscsi and multipath
	@$(PACKAGES) client initiator
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GOTEST) -v -timeout 30m -run '$(OWN_KERNELS)' -skip Torture -p 1 ./appliance/test/e2e/cluster ./appliance/test/e2e/upgrade; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

model-test: test-programs ## LUNAR_MINUTES=10 of all that changes data or extents, under faults, against a model of each sector; takes LUNAR_SEED
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_MINUTES=$${LUNAR_MINUTES:-10} $(GOTEST) -timeout 0 -v -run '^TestModel$$' ./appliance/test/e2e/model; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

fuzz: ## each fuzz target for FUZZTIME
	@$(GO) list -f '{{.Dir}}' ./... | while read -r dir; do \
	  { grep -ohE '^func Fuzz[A-Za-z0-9_]+' $$dir/*_test.go 2>/dev/null || true; } | while read -r _ target; do \
	    echo "== $${dir#$(CURDIR)/} $$target"; \
	    $(GO) test $(CHECKED) $$dir -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) </dev/null || exit 1; \
	  done || exit 1; \
	done

conformance: test-programs ## libiscsi's whole iscsi-test-cu; PEER_TARGET=tgtd or gotgt for another target
	@$(PACKAGES) client $(if $(PEER_TARGET),peers)
	@$(if $(PEER_TARGET),$(GO) build -o $(TEST_BIN)/ ./appliance/test/bench/gotgt)
	@$(GO) build -o $(LAB)/ ./appliance/test/conformance
	@exec $(LAB)/conformance -bin $(TEST_BIN) $(if $(PEER_TARGET),-peer $(PEER_TARGET))

demo: build ## three nodes with a kernel each write to one LUN: a move, deaths and cuts under checked I/O, and what each costs; LEASE=6s on a busy machine; GROWTH=1: many images at rest
	@$(PACKAGES) client
	@$(GO) build -o $(LAB)/ ./appliance/test/demo
	@exec $(LAB)/demo -bin $(BIN) -dir $(CURDIR)/build/demo $(if $(GROWTH),-growth) $(if $(LEASE),-lease $(LEASE))

cluster-test: test-programs ## a cluster's faults one by one with the bars as they are, no slack for other load: the machine's end LUNAR_RUNS=10 times
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_RUNS=$${LUNAR_RUNS:-10} $(GO) test $(CHECKED) -vet=off -p 1 -count=1 -v -timeout 30m -skip '$(OWN_KERNELS)' ./appliance/test/e2e/cluster ./appliance/test/e2e/terms; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

cluster-torture: test-programs ## LUNAR_MINUTES=10 of random kills, stops, cuts, slow disks, full state disks, joins, moves and metadata operations under checked direct I/O
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_MINUTES=$${LUNAR_MINUTES:-10} $(GOTEST) -v -timeout 0 -run '^TestTortureOnOwnKernels$$' ./appliance/test/e2e/cluster; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

.PHONY: cluster-pauses
cluster-pauses: build ## how long I/O stands still at moves, deaths and cuts: medians of 10 and the worst beside their aims; wants an idle machine; RUN=TestPausesWithGrants for nodes with kernels of their own only
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(BIN) LUNAR_PAUSES=$${LUNAR_PAUSES:-10} $(GO) test -vet=off -count=1 -v -timeout 90m -run '^$(or $(RUN),TestPauses)' ./appliance/test/e2e/cluster; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

namespace-test: test-programs ## /ClusterStorage in full: pjdfstest and xfstests (checkouts in LUNAR_PJDFSTEST and LUNAR_XFSTESTS, else cloned), and a guest migrated live between nodes
	@$(PACKAGES) build client guest xfstests
	@$(SCRATCH); pjdfstest=$${LUNAR_PJDFSTEST:-$$scratch/pjdfstest} xfstests=$${LUNAR_XFSTESTS:-$$scratch/xfstests}; \
	[ -e $$pjdfstest ] || { git clone -q https://github.com/pjd/pjdfstest $$pjdfstest && git -C $$pjdfstest checkout -q $(PJDFSTEST); }; \
	[ -e $$xfstests ] || { git clone -q https://github.com/kdave/xfstests $$xfstests && git -C $$xfstests checkout -q $(XFSTESTS); }; \
	LUNAR_PJDFSTEST=$$pjdfstest LUNAR_XFSTESTS=$$xfstests LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 \
	$(GO) test $(CHECKED) -vet=off -count=1 -v -parallel 4 -timeout 60m -run 'TestPOSIX|TestXFSTests|TestLiveMigration' ./appliance/test/e2e/namespace; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

networks-test: test-programs ## networks between nodes in full: silent loss, a flapping cable, one IP version, a killed daemon, and what a reconnect costs
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 15m ./appliance/test/e2e/networks; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

.PHONY: members-test
members-test: test-programs ## members in full: state disks that are full, fail or hang; joins at once; a node's return; an evicted node
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 30m ./appliance/test/e2e/members; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

backup-test: test-programs ## backups in full: by NBD under load, to folders, restic and rclone, an increment of 10 GiB (needs 22 GiB)
	@$(PACKAGES) client backup
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 30m ./appliance/service/backup/archive ./appliance/test/e2e/backup; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

.PHONY: daytwo-test
daytwo-test: test-programs ## three nodes under checked I/O: growth, five weeks of hourly snapshots with kills (LUNAR_HOURS=840), backups; wants an idle machine
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 20m ./appliance/test/e2e/daytwo; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

repair-test: test-programs ## repair, defragmentation and TRIM under load in full: ten repairs are cut off at random moments
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_RUNS=$${LUNAR_RUNS:-10} $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 30m ./appliance/test/e2e/repair; \
	LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -run '^TestVolumeThatDoesNotMountFencesNobody$$' ./appliance/daemon; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

bench: build ## the engine and the target beside their peers: a table of ratios and bars; SPDK=PROGRAM: beside that iscsi_tgt too
	@$(PACKAGES) client bench peers
	$(GO) build -o $(BIN)/ ./appliance/test/bench/gotgt
	$(GO) run $(PEER) ./datapath/uring/bench
	$(GO) run ./datapath/uring/bench/network
	@$(GO) build -o $(LAB)/ ./appliance/test/bench
	@exec appliance/test/bench/network.sh $(LAB)/bench -bin $(BIN) $(if $(SPDK),-spdk $(SPDK))

bench-growth: build ## the target with 1, 100 and 1,000 LUNs and sessions: IOPS, memory, CPU at rest
	@$(PACKAGES) client bench
	$(GO) run ./appliance/test/bench -bin $(BIN) -growth -seconds 2

bench-api: build ## the machines' p99 at half of full I/O, with and without 500 API requests a second
	@$(PACKAGES) client bench
	$(GO) run ./appliance/test/bench -bin $(BIN) -api -rounds 11 -seconds 1.5 -dir /dev/shm

.PHONY: bench-program bench-snapshot bench-snapshot-holds bench-snapshot-direct
bench-program: build
	@$(PACKAGES) client bench
	@$(GO) build -o $(LAB)/ ./appliance/test/bench

bench-snapshot: bench-program ## first writes after a snapshot through two nodes, beside fio on the same XFS; wants an idle machine
	@exec $(LAB)/bench -bin $(BIN) -snapshot writes -rounds 6 -seconds 1

bench-snapshot-holds: bench-program ## the longest command while snapshots of a fragmented image are taken and deleted; wants an idle machine
	@exec $(LAB)/bench -bin $(BIN) -snapshot holds

bench-snapshot-direct: bench-program $(LAB)/beneath ## bench-snapshot in a virtual machine, where the other node writes by layout
	@$(PACKAGES) build beneath
	@exec $(LAB)/beneath $(KERNEL) $(LAB)/bench -bin $(BIN) -snapshot writes -rounds $(or $(ROUNDS),3) -seconds 2 -mib 32

guest-test: test-programs ## a Linux guest booted from a LUN, and its commands against LIO and Lunar
	@$(PACKAGES) client peers
	$(GO) run ./appliance/test/guest/run -bin $(TEST_BIN)

.PHONY: san-test
# NVMe's target has reservations since Linux 6.13.
san-test: ## two nodes on LIO and nvmet in a guest: paths deleted, away and queueing, frozen coordinators, LUNs that change; RUN=TestPaths for a part
	@$(PACKAGES) san
	@$(MAKE) --no-print-directory beneath KERNEL='-suite trixie-backports -append "bdev_allow_write_mounted=0" -cpus 1' BENEATH='-v -run $(or $(RUN),.) ./appliance/test/e2e/san'
	@$(MAKE) --no-print-directory beneath BENEATH='-v -run TestGrowExt4 ./appliance/daemon ./datapath/filesystem/ext4grow'

.PHONY: csi-test chart-test
csi-test: test-programs $(LAB)/beneath ## lunar-csi in a guest with open-iscsi and multipath: all of csi-sanity, cut paths, deaths; RUN=TestNode/paths for a part
	@$(PACKAGES) client beneath initiator
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_CSI_BENEATH=$(LAB)/beneath \
	$(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 70m -run '$(or $(RUN),.)' ./appliance/test/e2e/csi; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

chart-test: build ## lunar-csi's chart, manifest and examples with helm and kube-apiserver; needs micromamba; UPDATE=1 renders the manifest
	@appliance/test/e2e/csi/chart.sh $(TOOLS)/kubernetes

fence-test: test-programs ## fencing: the guard over 50 deaths, 100,000 seeds, a LUN of LIO in a guest under hostile writes, and san-test
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_FENCE_RUNS=50 $(GO) test $(CHECKED) -vet=off -count=1 -v -run 'TestStoppedCoordinator|TestDeathToShutdown' ./appliance/node/fence; \
	LUNAR_FENCE_RUNS=50 $(GO) test $(CHECKED) -vet=off -count=1 -v ./appliance/test/e2e/fencing; \
	$(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 60m -run '^TestSimulation$$' ./appliance/node/fence -sim.seeds $(FENCE_SEEDS); \
	TMPDIR= appliance/test/leftovers.sh $$scratch
	$(GO) build -o $(TEST_BIN)/ ./appliance/test/guest/fenceprobe
	$(GO) run ./appliance/test/guest/fencetest -bin $(TEST_BIN) -targets LIO
	@$(MAKE) --no-print-directory san-test

readme-test: test-programs ## the README's commands as they stand, also those of open-iscsi in a guest
	@$(PACKAGES) client guest
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_GUEST_CACHE=$${LUNAR_GUEST_CACHE:-$(CURDIR)/build/guest/cache} \
	$(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 40m -run '^TestReadme' ./appliance/test/e2e/operator; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

manual-test: test-programs ## the manual's commands as they stand
	@$(PACKAGES) client manual
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 30m ./appliance/test/e2e/manual; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

.PHONY: openapi api-test
openapi: ## refresh the API's description from the routes, the roles and appliance/api
	$(GO) test $(CHECKED) -vet=off -count=1 ./appliance/test/compat -run '^TestOpenAPI$$' -update

GENERATED_CLIENT := appliance/test/run/testdata/generated
api-test: test-programs ## kin-openapi validates the description; a client that oapi-codegen makes of it does the steps of `make run`
	@$(PACKAGES) client
	$(FAST) $(GO) -C $(GENERATED_CLIENT) generate
	$(GO) -C $(GENERATED_CLIENT) build -o $(LAB)/
	@$(GO) build -o $(LAB)/ ./appliance/test/run
	@exec $(LAB)/run -bin $(TEST_BIN) -dir $(CURDIR)/build/api-test -once -client $(LAB)/generated

.PHONY: proxmox-test libvirt-test
proxmox-test: export override LUNAR_PVE := $(abspath $(LUNAR_PVE))
proxmox-test: test-programs ## the plugin under Proxmox's own code, of which LUNAR_PVE=DIR has checkouts; multipath in a virtual machine
	@for name in qemu-server pve-{storage,common,cluster,access-control,apiclient,guest-common,firewall,network,container,ha-manager,manager}; do \
	  [ -d "$$LUNAR_PVE/$$name" ] || { echo "LUNAR_PVE=DIR needs DIR/$$name, a checkout of github.com/proxmox/$$name" >&2; exit 1; }; \
	done
	@$(PACKAGES) client proxmox
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 40m -skip 'TestPVEMultipath|TestLibvirt' ./appliance/test/e2e/proxmox; \
	TMPDIR= appliance/test/leftovers.sh $$scratch
	@$(MAKE) --no-print-directory beneath LUNAR_PVE="$$LUNAR_PVE" BENEATH='-v -run TestPVEMultipath ./appliance/test/e2e/proxmox'

libvirt-test: test-programs ## the manual's pools and machine under a real libvirtd
	@$(PACKAGES) client libvirt
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 15m -run TestLibvirt ./appliance/test/e2e/proxmox; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

trace-test: test-programs ## a slow disk and a slow network, each seen in its stage; LUNAR_TRACE_ROUNDS=10: what tracing costs
	@$(PACKAGES) client bench
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 15m ./appliance/test/e2e/trace; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

web-test: test-programs ## the web console in a headless Chromium on three nodes, through a failover; its pictures go to build/web
	@$(PACKAGES) client web $$(command -v npm >/dev/null || echo npm)
	@mkdir -p build/oidc && cp appliance/test/e2e/web/provider/* build/oidc/
	cd build/oidc && npm ci --ignore-scripts --no-audit --no-fund
	@$(SCRATCH); LUNAR_OIDC_PROVIDER=$(CURDIR)/build/oidc/provider.mjs \
	LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 LUNAR_SHOTS=$${LUNAR_SHOTS:-$(CURDIR)/build/web} $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 20m \
		-exec $(CURDIR)/appliance/test/e2e/web/netns.sh ./appliance/test/e2e/web; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

.PHONY: alert-test
alert-test: test-programs ## alerts by mail and webhook: a full volume, the sender's death, a lost majority
	@$(PACKAGES) client
	@$(SCRATCH); LUNAR_BIN=$(TEST_BIN) LUNAR_LONG=1 $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 15m ./appliance/test/e2e/alerts; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

deb: ## Debian packages in build/deb: both programs, units, manual, completions; what makes a machine an appliance; the Proxmox plugin; VERSION=… for another version than the commit's
	@$(PACKAGES) deb
	systemd/deb/build.sh build/deb $(VERSION)
	integrations/proxmox/deb/build.sh build/deb $$(dpkg-deb -f build/deb/lunar_*.deb Version)
	lintian --allow-root --fail-on error,warning build/deb/lunar_*.deb build/deb/lunar-appliance_*.deb build/deb/lunar-proxmox_*.deb

# The second version is the first one under another number: what is tested is the way from one to the other.
systemd-test: ## the package under a real systemd in a minimal Debian (systemd-nspawn): units, faults, upgrade, purge
	@$(PACKAGES) deb client nspawn
	systemd/deb/build.sh build/deb/first 0.7~1
	@rm -rf build/deb/second && mkdir -p build/deb/second && cd build/deb/second && dpkg-deb -R ../first/lunar_*.deb tree && \
	sed -i 's/^Version: .*/Version: 0.7~2/' tree/DEBIAN/control && dpkg-deb --root-owner-group -Zgzip -b tree ../first/next.deb
	systemd/deb/root.sh build/systemd/root
	@$(SCRATCH); LUNAR_ROOT=$(CURDIR)/build/systemd/root LUNAR_DEB=$$(echo $(CURDIR)/build/deb/first/lunar_*.deb) \
	LUNAR_DEB_NEXT=$(CURDIR)/build/deb/first/next.deb $(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 15m ./appliance/test/e2e/systemd; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

image: ## the appliance's bootable image in build/image: disk, update bundle, kernel; VERSION=… for another version than the commit's
	@$(PACKAGES) deb image
	images/build build/image $(VERSION)

.PHONY: image-test image-short image-faults
image-test: ## virtual machines of the image in software emulation: one managed as a service, and three on a SAN with a hypervisor; wants an idle machine; RUN=TestOne for a part
	@$(PACKAGES) deb image vm
	NO_COMPRESS=1 images/build build/image
	@$(SCRATCH); LUNAR_IMAGE=$$(ls $(CURDIR)/build/image/lunar-*.img | grep -v root.img) \
	$(GO) test $(CHECKED) -vet=off -count=1 -v -timeout 90m -run '$(or $(RUN),^Test(One|Firmware|SAN)$$)' $(IMAGE_FLAGS) ./appliance/test/e2e/image; \
	TMPDIR= appliance/test/leftovers.sh $$scratch

image-short: ## one machine of the image, four minutes at most: READY, verbs of systemctl, a hung lunard, the journal's fields
	@$(MAKE) --no-print-directory image-test RUN='^TestOne$$$$' IMAGE_FLAGS=-short

image-faults: ## the image without a network, with a wrong token, damaged or full state, wrong clocks, broken updates and power cuts: half an hour
	@$(MAKE) --no-print-directory image-test RUN='^Test(NoNetwork|WrongToken|DamagedState|Enlarged|Clock|PowerCut|Update|FallBack)'

clean: ## remove build/
	rm -rf build
