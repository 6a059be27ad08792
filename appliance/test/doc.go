// Package test has no code. Its folders hold the tests that need more than one part of Lunar, and
// the programs behind the make targets. appliance/docs/development/testing.md says what each target proves,
// and each folder's own comment what it is for.
//
//	lab           starts loop devices, networks, kernels, nodes and clusters, and injects faults
//	load          an iSCSI initiator that verifies its data and records latencies
//	guest         boots Debian in QEMU or user-mode Linux, and tests from there
//	compat        released commands, flags, routes, keys, metrics and Go names stay
//	e2e           real clients against real nodes, with a folder for each subject
//	tiers         the table of all tests, and which of them a change selects
//
// Programs:
//
//	runner        builds the tests of a tier, runs them, and judges their skips
//	run           make run: one node serves a file
//	demo          make demo: three nodes survive failures
//	conformance   runs libiscsi's test suite
//	bench         compares the speed with other targets
//	redirected    compares redirected I/O with qemu-nbd
//
// Parts of the Makefile, and its scripts:
//
//	stages.mk     the static checks, and what tests need
//	suites.mk     the parts of suites that are no Go tests
//	bench.mk      the benchmarks
//	help.awk      lists targets
//	packages.sh   installs Debian packages
//	go.sh         installs Go
//	linter.sh     installs the linter
//	uml.sh        unpacks the user-mode Linux of another Debian suite
//	sandbox.sh    keeps one test process from the others
//	scratch.sh    chooses the folder for its files
//	leftovers.sh  finds what it left behind
//
// # Rules for tests
//
//   - Time. Use the fake clock of `testing/synctest`. Where real I/O prevents it, wait for a condition with
//     `internal/eventually`, whose 90 s timeout only ends hangs.
//   - Deadlines. Assert safety deadlines, timeouts and reported durations in every tier, with `bars.Promise` or
//     `bars.PromiseWithMargin`. List tests with little margin in `aloneTests`.
//   - Performance goals. Report them through `internal/bars`. A miss fails only with `LUNAR_BARS=1`, which suites set.
//     `LUNAR_RUNS` repeats a fault, and `LUNAR_LONG=1` adds slow tests.
//   - Leases. Test nodes use 15 s. Tests of expiry use 6 s, or the default 2 s with `LUNAR_BARS=1`.
//   - Seeds. Take fixed seeds from `internal/seeds`. `LUNAR_SEED` replays a seed, and `LUNAR_SEEDS` runs that many,
//     starting at `LUNAR_FIRST_SEED`. Each protocol has a seeded simulation with a mutant per rule.
//   - Skips. A skip must name a missing kernel feature, or a suite that runs the test. A missing tool is a failure.
//   - Flaky tests. Suspect the product first. Then try, in order, a fake clock, a condition, a longer lease or margin,
//     and `aloneTests`. Never retry or count an error as success. After changing an assertion, break the code to see it
//     fail.
//   - Sandbox. Each test process has its own `TMPDIR` and, unless its part sets `HostNetwork`, its own network and
//     mount namespaces. A leftover process, mount, loop device or file fails the test.
//
// # What CI and make full run
//
// CI always runs static checks, `make test` and the safety tests. It fills its remaining time budget according to the
// changes since `.ci/base` (or `BASE=COMMIT`).
//
// Clones share builds in `~/.cache/lunar` (`LUNAR_CACHE`), which you can delete between runs. `make full` then
// forgets its passes, failures and measured durations.
//
// appliance/docs/development/testing.md describes `make full` and `make stress`.
package test
