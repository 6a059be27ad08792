# Lunar's targets; `make` alone lists them. Each installs the Debian packages that it lacks, and Go below build/.
# Needs: Debian 12 or newer, and root.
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
TOOLS    := $(CURDIR)/build/tools
BIN      := $(CURDIR)/build/bin
TEST_BIN := $(CURDIR)/build/test-bin
LAB      := $(CURDIR)/build/lab
PACKAGES := appliance/test/packages.sh
# giouring reaches into package syscall, which the linker refuses without this.
PEER     := -tags giouring -ldflags=-checklinkname=0

.PHONY: help run build test check suite demo bench lint deb image clean go needs-go test-programs openapi

run: build ## serve a volume in a file to a real initiator and check it; ONCE=1 stops there
	@$(PACKAGES) client
	@$(GO) build -o $(LAB)/ ./appliance/test/run
	@exec $(LAB)/run -bin $(BIN) -dir $(CURDIR)/build/run $(if $(ONCE),-once) $(if $(ADDRESS),-address $(ADDRESS))

build: needs-go ## build lunard, lunarctl and lunar-csi into build/bin
	$(FAST) $(GO) build -o $(BIN)/ ./appliance/cmd/... ./integrations/csi/cmd/...

test: needs-go ## all unit tests, and the main paths with real clients
	@appliance/test/stages.sh test-packages+test-build quick

check: test ## that, the linter, the race detector, the other end-to-end tests and one boot of the image
	@$(MAKE) --no-print-directory check-rest

suite: ## one of the long tests: NAME=web; without a name, their list
	@$(if $(filter $(NAME),$(SUITES)),$(MAKE) --no-print-directory suite-$(NAME), \
	awk -f appliance/test/help.awk appliance/test/suites.mk$(if $(NAME),; echo 'there is no suite $(NAME)' >&2; exit 2))

demo: build ## three nodes with a kernel each write to one LUN: a move, deaths and cuts under checked I/O, and what each costs; LEASE=6s on a busy machine; GROWTH=1: many images at rest
	@$(PACKAGES) client
	@$(GO) build -o $(LAB)/ ./appliance/test/demo
	@exec $(LAB)/demo -bin $(BIN) -dir $(CURDIR)/build/demo $(if $(GROWTH),-growth) $(if $(LEASE),-lease $(LEASE))

LINT_VERSION := v2.12.2
LINT     := $(TOOLS)/golangci-lint-$(LINT_VERSION)

# The cache names files by their full paths, so that of another checkout gives false findings.
lint: needs-go $(LINT) ## golangci-lint with go vet's checks, and the table of layers
	$(GO) test $(CHECKED) -vet=off -count=1 ./appliance/arch
	GOLANGCI_LINT_CACHE=$(CURDIR)/build/_lint $(FAST) $(LINT) run --allow-parallel-runners --build-tags giouring,invariants ./...

$(LINT): | needs-go
	$(FAST) appliance/test/linter.sh $(LINT_VERSION) $@

bench: build ## the engine and the target beside their peers: a table of ratios and bars; SPDK=PROGRAM: beside that iscsi_tgt too
	@$(PACKAGES) client bench peers
	$(GO) build -o $(BIN)/ ./appliance/test/bench/gotgt
	$(GO) run $(PEER) ./datapath/uring/bench
	$(GO) run ./datapath/uring/bench/network
	@$(GO) build -o $(LAB)/ ./appliance/test/bench
	@exec appliance/test/bench/network.sh $(LAB)/bench -bin $(BIN) $(if $(SPDK),-spdk $(SPDK))

deb: needs-go ## Debian packages in build/deb: both programs, units, manual, completions; what makes a machine an appliance or a hypervisor; the Proxmox plugin; VERSION=… for another version than the commit's
	@$(PACKAGES) deb
	systemd/deb/build.sh build/deb $(VERSION)
	integrations/proxmox/deb/build.sh build/deb $$(dpkg-deb -f build/deb/lunar_*.deb Version)
	lintian --allow-root --fail-on error,warning build/deb/lunar_*.deb build/deb/lunar-{appliance,hypervisor,proxmox}_*.deb

image: needs-go ## the appliance's bootable image in build/image: disk, update bundle, kernel; VERSION=… for another version than the commit's
	@$(PACKAGES) deb image
	images/build build/image $(VERSION)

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

include appliance/test/stages.mk appliance/test/suites.mk appliance/test/bench.mk
