// Package test has no code. Its folders hold the tests that need more than one part of Lunar, and
// the programs behind the make targets. appliance/docs/testing.md says what each target proves,
// and each folder's own comment what it is for.
//
//	lab      starts loop devices, networks, kernels, nodes and clusters, and injects faults
//	load     an iSCSI initiator that verifies its data and records latencies
//	guest    boots Debian in QEMU or user-mode Linux, and tests from there
//	compat   released commands, flags, routes, keys, metrics and Go names stay
//	e2e      real clients against real nodes, with a folder for each subject
//	runner   builds the tests of a tier, runs them, and judges their skips
//
// run, demo, conformance, bench and redirected are programs.
//
// The Makefile includes stages.mk, suites.mk and bench.mk. packages.sh, go.sh and linter.sh install
// tools. stages.sh runs stages and times them, and changed.sh names the suites whose files changed.
// sandbox.sh keeps one test process from the others, scratch.sh chooses the folder for its files,
// and leftovers.sh finds what it left behind. help.awk lists targets.
package test
