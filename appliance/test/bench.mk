# The benchmarks beside `make bench`. appliance/docs/reference/figures.md has their methods.
.PHONY: bench-engine bench-growth bench-api bench-program bench-snapshot bench-snapshot-holds bench-snapshot-direct bench-mirror

# The I/O engine alone: disk I/O beside fio, pread and giouring, and sockets beside Go's netpoll.
bench-engine: needs-go
	@$(PACKAGES) bench
	$(GO) run $(PEER) ./datapath/uring/bench
	$(GO) run ./datapath/uring/bench/network

# The target with 1, 100 and 1,000 LUNs and sessions: IOPS, memory, CPU at rest.
bench-growth: build
	@$(PACKAGES) client bench
	$(GO) run ./appliance/test/bench -bin $(BIN) -growth -seconds 2

# The machines' p99 at half of full I/O, with and without raised lanes: alone, beside API requests, beside busy loops.
bench-api: build
	@$(PACKAGES) client bench
	$(GO) run ./appliance/test/bench -bin $(BIN) -api -rounds 11 -seconds 1.5 -dir /dev/shm

bench-program: build
	@$(PACKAGES) client bench
	@$(GO) build -o $(LAB)/ ./appliance/test/bench

# First writes after a snapshot through two nodes, beside fio on the same XFS; wants an idle machine.
bench-snapshot: bench-program
	@exec $(LAB)/bench -bin $(BIN) -snapshot writes -rounds 6 -seconds 1

# The longest command while snapshots of a fragmented image are taken and deleted; wants an idle machine.
bench-snapshot-holds: bench-program
	@exec $(LAB)/bench -bin $(BIN) -snapshot holds

# Bench-snapshot in a virtual machine, where the other node writes by layout.
bench-snapshot-direct: bench-program $(LAB)/beneath
	@$(PACKAGES) build beneath
	@exec $(LAB)/beneath $(KERNEL) $(LAB)/bench -bin $(BIN) -snapshot writes -rounds $(or $(ROUNDS),3) -seconds 2 -mib 32

.PHONY: bench-mirror-program bench-mirror-qemu
BENCH_MIRROR = $(LAB)/bench-mirror -bin $(BIN) -old $(LUNAR_CACHE)/releases/$(DRBD_RELEASE) -dir $(CURDIR)/build/bench-mirror
# The last release whose mirrors use DRBD.
DRBD_RELEASE := f757200e

bench-mirror-program: build
	@$(PACKAGES) client
	@$(FAST) appliance/test/e2e/upgrade/release.sh $(DRBD_RELEASE) $(LUNAR_CACHE)/releases/$(DRBD_RELEASE)
	@$(GO) build -o $(LAB)/bench-mirror ./appliance/test/bench/mirror

# A mirrored volume through its coordinator, beside one of 0.8, in user-mode Linux; wants an idle machine.
bench-mirror: bench-mirror-program
	@exec $(BENCH_MIRROR) $(if $(ROUNDS),-rounds $(ROUNDS))

# Bench-mirror in QEMU, with the system calls of the gate processes.
bench-mirror-qemu: bench-mirror-program $(LAB)/beneath
	@$(PACKAGES) beneath bench-qemu
	@exec $(BENCH_MIRROR) -beneath $(LAB)/beneath -kernel $(LAB)/kernel -rounds $(or $(ROUNDS),5)
