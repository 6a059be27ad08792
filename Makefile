# Lunar's targets; `make` alone lists them. Each installs the Debian packages that it lacks, and Go below build/.
# Needs: Debian 12 or newer, and root.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

GO       ?= go
GO_VERSION := 1.27.5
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
# They also do without inlining in appliance/, which saves a third of its compile time.
export TEST_GCFLAGS := -gcflags=lunar/appliance/...=-dwarf=false -l
CHECKED  := -tags invariants '$(TEST_GCFLAGS)'
# Build results that all clones of this user share. Only `make full` keeps test results there, each with its commit.
LUNAR_CACHE ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/lunar
TOOLS    := $(LUNAR_CACHE)/tools
BIN      := $(CURDIR)/build/bin
TEST_BIN := $(CURDIR)/build/test-bin
LAB      := $(CURDIR)/build/lab
PACKAGES := appliance/test/packages.sh
# giouring reaches into package syscall, which the linker refuses without this.
PEER     := -tags giouring -ldflags=-checklinkname=0

# appliance/test/tiers says which tests run when.
RUNNER    = exec $(LAB)/runner -cache $(LUNAR_CACHE) -base "$${BASE-}" -run "$${RUN-}" $(if $(PLAN),-plan)

.PHONY: help run build test check full stress part suite demo bench lint deb image release clean go needs-go test-programs openapi reference

run: build ## serve a volume in a file to a real initiator and check it; ONCE=1 stops there
	@$(PACKAGES) client
	@$(GO) build -o $(LAB)/ ./appliance/test/run
	@exec $(LAB)/run -bin $(BIN) -dir $(CURDIR)/build/run $(if $(ONCE),-once) $(if $(ADDRESS),-address $(ADDRESS))

build: needs-go ## build lunard, lunarctl and lunar-csi into build/bin
	$(FAST) $(GO) build -o $(BIN)/ ./appliance/cmd/... ./integrations/csi/cmd/...

test: runner ## all unit tests, and the main paths with real clients
	@$(RUNNER) test

check: runner ## what CI runs: static checks, make test, the safety tests, and the tests that the change selects; PLAN=1 only lists the parts
	@$(RUNNER) check

full: runner ## judge this commit within 120 minutes, by the parts closest to the change; reuses passes unless RESTART=1; PLAN=1 only lists the parts; ALL=1 for every part
	@$(RUNNER) $(if $(ALL),-all) $(if $(RESTART),-restart) full $(FIRST)

stress: runner ## repeat the new and changed unit tests beside busy loops, within ten minutes; takes BASE=COMMIT and RUN=PATTERN; COUNT=N lifts the limit
	@$(RUNNER) -count $(or $(COUNT),0) stress

part: runner ## one part of the tests, or a group: NAME=race-daemon or NAME=race; without a name, their list
	@$(RUNNER) part $(NAME)

suite: runner ## one of the long tests: NAME=web; without a name, their list
	@$(RUNNER) suite $(NAME)

demo: build ## three nodes with a kernel each write to one LUN: a move, deaths and cuts under checked I/O, and what each costs; LEASE=6s on a busy machine; MIRROR=1: two servers with local disks; GROWTH=1: many images at rest
	@$(PACKAGES) client
	@$(GO) build -o $(LAB)/ ./appliance/test/demo
	@exec $(LAB)/demo -bin $(BIN) -dir $(CURDIR)/build/demo $(if $(GROWTH),-growth) $(if $(MIRROR),-mirror) $(if $(LEASE),-lease $(LEASE))

lint: golangci-lint ## golangci-lint with go vet's checks, and the table of layers
	$(GO) test $(CHECKED) -vet=off -count=1 ./appliance/arch

bench: bench-program ## the target beside its peers, with goals; SPDK=ISCSI_TGT, ROWS=EXPRESSION, ROUNDS=N, PEERS=NAMES
	@$(PACKAGES) peers
	@$(if $(findstring gotgt,$(PEERS)),$(GO) build -o $(BIN)/ ./appliance/test/bench/gotgt)
	@exec appliance/test/bench/network.sh $(LAB)/bench -bin $(BIN) -spdk '$(SPDK)' -rows '$(value ROWS)' \
		-peers '$(PEERS)' $(if $(ROUNDS),-rounds $(ROUNDS))

deb: needs-go ## Debian packages in build/deb: both programs, units, manual, completions; what makes a machine an appliance or a hypervisor; the Proxmox plugin; VERSION=… for another version than the commit's
	@$(PACKAGES) deb
	systemd/deb/build.sh build/deb $(VERSION)
	integrations/proxmox/deb/build.sh build/deb $$(dpkg-deb -f build/deb/lunar_*.deb Version)

image: needs-go ## the appliance's bootable image in build/image: installer ISO, disk, update bundle, kernel; VERSION=… for another version than the commit's
	@$(PACKAGES) deb image
	images/build build/image $(VERSION)

release: ## a signed directory to publish, in build/release: packages, apt repository, images, CSI driver, source; needs GPG_KEY=NAME and UPDATE_KEY=FILE
	@release/check >/dev/null
	@$(MAKE) --no-print-directory needs-go debian-packages SETS='deb image release'
	$(FAST) release/build build/release

clean: ## remove build/
	rm -rf build

help: ## this list
	@awk -f appliance/test/help.awk Makefile

go:
	@appliance/test/go.sh $(GO_DIR) $(GO_VERSION)

# From 1.21 on the go command fetches the version that go.mod asks for.
needs-go:
	@$(GO) list -m >/dev/null 2>&1 || appliance/test/go.sh $(GO_DIR) $(GO_VERSION)

test-programs: needs-go
	$(FAST) $(GO) build $(CHECKED) -o $(TEST_BIN)/ ./appliance/cmd/... ./integrations/csi/cmd/...

# Refresh the API's description from the routes, the roles and appliance/api.
openapi: needs-go
	$(GO) test $(CHECKED) -vet=off -count=1 ./appliance/test/compat -run '^TestOpenAPI$$' -update

# Refresh the manual's lists of configuration keys, limits, metrics and problems from their declarations.
reference: needs-go
	$(GO) test $(CHECKED) -vet=off -count=1 -short ./appliance/test/e2e/manual -run '^TestGeneratedReference$$' -update

include appliance/test/stages.mk appliance/test/suites.mk appliance/test/bench.mk
