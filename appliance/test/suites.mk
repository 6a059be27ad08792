# The parts of suites that are no Go tests, and what suites need. appliance/test/tiers has the suites themselves.
AGING := $(addprefix aging-,workload holes healed beside first many increment growth)
AGING_COUNTS := aging-counts $(addprefix aging-counts-,first many growth)
.PHONY: $(AGING) $(AGING_COUNTS) generated-client chart conformance fence-lio fuzz-targets guest-commands
.PHONY: san-paths san-ext4 kubernetes-programs posix-tests proxmox-checkouts repair-online

FUZZTIME ?= 10s
# The version of github.com/pjd/pjdfstest.
PJDFSTEST ?= 85a8aea
# The version of github.com/kdave/xfstests, a mirror.
XFSTESTS ?= 63a29724

# Another name of `make suite NAME=%`.
%-test: runner
	@$(RUNNER) suite $*

$(AGING): AGING_FLAGS = -parts $*
aging-counts: AGING_FLAGS = -parts workload,healed -counts
$(filter aging-counts-%,$(AGING_COUNTS)): AGING_FLAGS = -parts $(*:counts-%=%) -counts
$(AGING) $(AGING_COUNTS): aging-%: bench-program
	@exec appliance/test/bench/network.sh $(LAB)/bench aging -bin $(BIN) $(AGING_FLAGS) \
		$(if $(SNAPSHOT_FORMAT),-snapshot-format $(SNAPSHOT_FORMAT))

GENERATED_CLIENT := appliance/test/run/testdata/generated
generated-client: test-programs
	@$(PACKAGES) client
	$(FAST) $(GO) -C $(GENERATED_CLIENT) generate
	$(GO) -C $(GENERATED_CLIENT) build -o $(LAB)/
	@$(GO) build -o $(LAB)/ ./appliance/test/run
	@exec $(LAB)/run -bin $(TEST_BIN) -dir $(CURDIR)/build/api-test -once -client $(LAB)/generated

chart: build
	@appliance/test/e2e/csi/chart.sh $(TOOLS)/kubernetes

conformance: test-programs
	@$(PACKAGES) client $(if $(PEER_TARGET),peers)
	@$(if $(PEER_TARGET),$(GO) build -o $(TEST_BIN)/ ./appliance/test/bench/gotgt)
	@$(GO) build -o $(LAB)/ ./appliance/test/conformance
	@exec $(LAB)/conformance -bin $(TEST_BIN) $(if $(PEER_TARGET),-peer $(PEER_TARGET))

fence-lio: test-programs
	@$(PACKAGES) client
	$(GO) build -o $(TEST_BIN)/ ./appliance/test/guest/fenceprobe
	$(GO) run ./appliance/test/guest/fencetest -bin $(TEST_BIN) -targets LIO

# The runner sets TEST_PACKAGES and TEST_NAMES. Without -fuzzminimizetime, one new input can take a target's whole time.
fuzz-targets: needs-go
	@failed=; for dir in $(TEST_PACKAGES); do \
	  for target in $$(sed -nE 's/^func ($(TEST_NAMES))\(.*/\1/p' $$dir/*_test.go); do \
	    echo "== $$dir $$target"; \
	    $(GO) test $(CHECKED) -vet=off ./$$dir -run '^$$' \
	      -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 100x || failed+=" $$target"; \
	  done; \
	done; [ -z "$$failed" ] || { echo "failed:$$failed"; exit 1; }

guest-commands: test-programs
	@$(PACKAGES) client peers
	$(GO) run ./appliance/test/guest/run -bin $(TEST_BIN)

# NVMe's target has reservations since Linux 6.13.
san-paths: KERNEL = -suite trixie-backports -append "bdev_allow_write_mounted=0"
# The kernels of Debian 12 and 13 are built without XFS online scrub.
repair-online: KERNEL = -suite trixie-backports
san-paths san-ext4 repair-online:
	@$(PACKAGES) san
	@$(MAKE) --no-print-directory beneath KERNEL='$(KERNEL)' BENEATH='-v -run "$(TEST_NAMES)" $(addprefix ./,$(TEST_PACKAGES))'

.PHONY: debian-roots old-debs test-release helm
debian-roots:
	@mkdir -p $(LUNAR_CACHE)/systemd
	for suite in bookworm trixie; do \
	  DEBIAN_SUITE=$$suite flock $(LUNAR_CACHE)/systemd systemd/deb/root.sh $(LUNAR_CACHE)/systemd/$$suite make; done

# The packages of the last release that had its units below /lib.
old-debs: needs-go
	@mkdir -p $(LUNAR_CACHE)/debs
	$(FAST) flock $(LUNAR_CACHE)/debs appliance/test/e2e/systemd/prepare.sh old-packages $(LUNAR_CACHE)/debs/612151b 612151b

test-release: needs-go
	CACHE=$(LUNAR_CACHE)/image appliance/test/e2e/systemd/prepare.sh release build/_test-release

helm:
	@[ -x $(TOOLS)/helm/bin/helm ] || micromamba create -q -y -p $(TOOLS)/helm --override-channels -c conda-forge kubernetes-helm

kubernetes-programs: needs-go
	appliance/test/e2e/kubernetes/programs.sh build/kubernetes

# The S3 server of the tests. Debian has no package of it.
build/minio/bin/minio:
	micromamba create -q -y -p $(CURDIR)/build/minio --override-channels -c conda-forge minio-server=2025.01.20.14.49.07

.PHONY: minio
minio: build/minio/bin/minio

posix-tests: $(if $(LUNAR_PJDFSTEST),,build/_pjdfstest) $(if $(LUNAR_XFSTESTS),,build/_xfstests)

build/_pjdfstest: CHECKOUT = pjd/pjdfstest $(PJDFSTEST)
build/_xfstests: CHECKOUT = kdave/xfstests $(XFSTESTS)
build/_pjdfstest build/_xfstests:
	rm -rf $@.part
	git clone -q https://github.com/$(firstword $(CHECKOUT)) $@.part
	git -C $@.part checkout -q $(lastword $(CHECKOUT))
	mv $@.part $@

export override LUNAR_PVE := $(abspath $(LUNAR_PVE))
proxmox-checkouts:
	@for name in qemu-server pve-{storage,common,cluster,access-control,apiclient,guest-common,firewall,network,container,ha-manager,manager}; do \
	  [ -d "$$LUNAR_PVE/$$name" ] || { echo "LUNAR_PVE=DIR needs DIR/$$name, a checkout of github.com/proxmox/$$name" >&2; exit 1; }; \
	done
