// Package test has no code. Its folders hold the tests that need more than one part of Lunar, and
// the programs behind the make targets. appliance/docs/development/testing.md says what each target proves
// and has the rules for tests. Each folder's own comment says what the folder is for.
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
package test
