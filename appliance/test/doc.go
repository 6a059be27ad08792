// Package test has no code. Its folders hold the tests that need more than one part of Lunar, and
// the programs behind the make targets. appliance/docs/testing.md says what each target proves.
//
// Libraries:
//
//	lab          starts loop devices, networks, nodes and clusters, and injects faults
//	lab/labtest  gives a Go test its lab; helpers that the end-to-end tests share
//	lab/kernel   runs user-mode Linux, a node's own kernel
//	lab/vdisk    serves that kernel's disks, with their faults
//	lab/readme   reads the commands in the README, for tests that run them
//	load         an iSCSI initiator that verifies its data and records latencies
//	guest        boots Debian in QEMU and tests a target from it
//
// Tests:
//
//	compat         released commands, flags, routes, keys, metrics and Go names stay
//	e2e            one node with real initiators
//	e2e/backup     full and incremental backups with NBD tools
//	e2e/cluster    moves, takeovers and random faults under load
//	e2e/datapath   engine, coordinator and volume together, without a daemon
//	e2e/fencing    the guard's proof that a node has stopped writing
//	e2e/hostile    misbehaving iSCSI connections beside well-behaved ones
//	e2e/image      the bootable image in virtual machines
//	e2e/manual     the commands and links of the manual
//	e2e/members    joins, evictions and failing state disks
//	e2e/model      three nodes under faults against a model of each sector
//	e2e/namespace  /ClusterStorage: files, locks, pjdfstest and xfstests
//	e2e/networks   loss of networks between nodes
//	e2e/operator   an operator's tasks, including the README's commands
//	e2e/repair     repair, defragmentation and TRIM of a volume in use
//	e2e/san        multipath and reservations on the kernel's SCSI and NVMe targets
//	e2e/snapshot   snapshots under load
//	e2e/systemd    the Debian packages under systemd
//	e2e/terms      the data path of several nodes across changes of coordinator
//	e2e/trace      tracing of slow disks and networks
//	e2e/transfer   import and export of images
//	e2e/upgrade    the last release beside this tree in one cluster
//	e2e/web        the web console in a browser
//
// Programs:
//
//	run               make run: one node that serves an image
//	demo              make demo: three nodes under faults
//	conformance       make conformance: libiscsi's test suite
//	bench             make bench: speed against other iSCSI targets
//	redirected        speed of redirected I/O against qemu-nbd
//	guest/run         make suite NAME=guest: a Linux guest on Lunar and on LIO
//	guest/fencetest   make suite NAME=fence: fencing by reservations
//	guest/fenceprobe  the part of fencetest that runs in the guest
//	guest/usermode    make direct: runs a test binary in a user-mode Linux
//	guest/beneath     runs a test binary in a virtual machine with Debian's kernel
//
// The scripts serve the Makefile. packages.sh, go.sh and linter.sh install tools. stages.sh runs
// the stages of make test, exec.sh sets each test's priority, scratch.sh chooses the folder for its
// files, and leftovers.sh finds what it left behind. help.awk lists the targets.
package test
