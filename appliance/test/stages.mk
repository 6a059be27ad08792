# The static checks, and what the parts in appliance/test/tiers need before they run.
.PHONY: runner debian-packages releases last-release usermode test-image test-debs fencing-root server-root network-root
.PHONY: openid-provider
.PHONY: format golangci-lint console vet generated direct beneath

SOURCES  := appliance bpf datapath integrations internal iscsi netft
# The commits of the releases, oldest first.
RELEASES := $(shell awk '{ print $$1 }' appliance/test/e2e/upgrade/releases.txt)
export LAST_RELEASE := $(lastword $(RELEASES))
# TMPDIR is ours alone, so that what is left behind can be told from what others do here.
SCRATCH   = scratch=$$(mktemp -d /tmp/lunar.XXXXXX) && trap 'rm -rf $$scratch' EXIT && export TMPDIR=$$scratch

runner: needs-go
	@$(FAST) $(GO) build $(CHECKED) -o $(LAB)/ ./appliance/test/runner

debian-packages:
	@$(PACKAGES) $(SETS)

last-release: RELEASES := $(LAST_RELEASE)
releases last-release: needs-go
	@for commit in $(RELEASES); do $(FAST) appliance/test/e2e/upgrade/release.sh $$commit $(LUNAR_CACHE)/releases/$$commit; done

usermode: needs-go
	@$(GO) build $(CHECKED) -o $(LAB)/ ./appliance/test/guest/usermode

.PHONY: uml-trixie
uml-trixie:
	@$(PACKAGES) uml
	appliance/test/uml.sh $(LUNAR_CACHE)/uml/trixie trixie

.PHONY: release-image
release-image: needs-go
	$(FAST) appliance/test/e2e/image/release-image.sh $(LAST_RELEASE) $(LUNAR_CACHE)/releases/$(LAST_RELEASE).img

test-image: needs-go
	$(FAST) CACHE=$(LUNAR_CACHE)/image NO_COMPRESS=1 images/build build/image

# The second version is the first one under another number: what is tested is the way from one to the other.
test-debs: needs-go
	$(FAST) systemd/deb/build.sh build/deb/first 0.9~1
	@rm -rf build/deb/second && mkdir -p build/deb/second && cd build/deb/second && dpkg-deb -R ../first/lunar_*.deb tree && \
	sed -i 's/^Version: .*/Version: 0.9~2/' tree/DEBIAN/control && dpkg-deb --root-owner-group -Zgzip -b tree ../first/next.deb
	@mkdir -p $(LUNAR_CACHE)/systemd
	flock $(LUNAR_CACHE)/systemd systemd/deb/root.sh $(LUNAR_CACHE)/systemd/root

fencing-root:
	@mkdir -p $(LUNAR_CACHE)/systemd
	flock $(LUNAR_CACHE)/systemd systemd/deb/root.sh $(LUNAR_CACHE)/systemd/fencing-root fence-agents,ipmitool

server-root:
	@mkdir -p $(LUNAR_CACHE)/systemd
	flock $(LUNAR_CACHE)/systemd systemd/deb/root.sh $(LUNAR_CACHE)/systemd/server-root kmod,udev

network-root:
	@mkdir -p $(LUNAR_CACHE)/systemd
	DEBIAN_SUITE=trixie flock $(LUNAR_CACHE)/systemd systemd/deb/root.sh $(LUNAR_CACHE)/systemd/network-root \
		systemd-resolved,systemd-timesyncd

# Debian's Node.js is too old, so no target installs it. npm checks the version against package.json.
.PHONY: needs-node
needs-node:
	@command -v npm >/dev/null || { echo 'this target needs Node.js 26 or newer, with npm' >&2; exit 1; }

openid-provider: needs-node
	@mkdir -p build/oidc && cp appliance/test/e2e/web/provider/* build/oidc/
	cd build/oidc && npm ci --engine-strict --ignore-scripts --no-audit --no-fund

LINT_VERSION := v2.16.0
LINT     := $(TOOLS)/golangci-lint-$(LINT_VERSION)

$(LINT): | needs-go
	$(FAST) appliance/test/linter.sh $(LINT_VERSION) $@

# The linter analyzes only changed packages and their importers. Its cache names files by their full paths, so each
# clone appears at the same path, in a mount namespace of its own.
golangci-lint: needs-go $(LINT)
	@mkdir -p $(LUNAR_CACHE)/lint/tree
	GOFLAGS="$(GOFLAGS) '$(TEST_GCFLAGS)'" \
	GOLANGCI_LINT_CACHE=$(LUNAR_CACHE)/lint/cache $(FAST) unshare --mount sh -c 'mount --bind . "$$0" && cd "$$0" && exec "$$@"' \
		$(LUNAR_CACHE)/lint/tree $(LINT) run --allow-parallel-runners --build-tags giouring,invariants ./...

# Check gofmt.
format: needs-go
	@out=$$(gofmt -l $(SOURCES)); [ -z "$$out" ] || { echo "gofmt: $$out"; exit 1; }

vet: needs-go
	$(GO) vet -tags giouring,invariants ./...

# The formatter, the linter and the types of the console's pages. FIX=1 rewrites what it can.
console: needs-node
	@appliance/control/web/lint/check.sh build/console $(if $(FIX),--write)

# It works on a copy, so a check never changes the tree.
generated: needs-go
	@$(PACKAGES) build
	@$(SCRATCH); mkdir $$scratch/tree; cp -r go.mod go.sum $(SOURCES) $$scratch/tree; $(FAST) $(GO) -C $$scratch/tree generate ./...; \
	for folder in $(SOURCES); do diff -rq $$folder $$scratch/tree/$$folder || { echo 'generated code is stale: run go generate ./...'; exit 1; }; done

# The tests whose nodes share a kernel and write beneath a mount. That kernel is a user-mode Linux.
direct: runner
	@$(RUNNER) part direct

# What `make beneath` runs: packages, and flags of go test.
BENEATH ?= ./appliance/test/e2e/datapath ./appliance/test/e2e/terms ./appliance/daemon
# And its kernel, by flags of appliance/test/guest/beneath; by default that of this machine's Debian.
KERNEL ?=

$(LAB)/beneath: $(wildcard appliance/test/guest/*.go appliance/test/guest/beneath/*) | needs-go
	$(GO) build -o $(LAB)/ ./appliance/test/guest/beneath

# Whole packages in a virtual machine: BENEATH='./datapath/volume -run One'.
# KERNEL='-suite trixie -append bdev_allow_write_mounted=0' gives a kernel that protects mounts.
beneath: test-programs $(LAB)/beneath
	@$(PACKAGES) build client beneath
	@$(SCRATCH); export LUNAR_KNOWN_NETWORKS="$$(appliance/test/leftovers.sh -networks)"; \
	LUNAR_BIN=$(TEST_BIN) $(LAB)/beneath $(KERNEL) -limit 2h -share \
	$(GO) test $(CHECKED) -vet=off -exec $(LAB)/beneath -p 1 -count=1 -timeout 110m $(BENEATH); \
	TMPDIR= appliance/test/leftovers.sh $$scratch
