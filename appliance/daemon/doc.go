// Package daemon is lunard: it starts, joins and stops the parts of a node. Command is the whole
// program. A caller that embeds it uses Open, Ready and Close, in that order.
//   - daemon.go: the order of the start and of the stop, and their time limits
//   - parts.go: builds each part from what it uses
//   - routes.go: which part answers which call of the control API and of other nodes
//   - tasks.go: the goroutines of the daemon, and those of a membership
//   - command.go, offline_commands.go: the command line and the signals
//   - database_wait.go: the control API while the database is not there yet
//   - listen.go, author.go, lanes.go, namespace.go: sockets, callers, rings, /ClusterStorage
//   - notify.go, status.go, journal.go, volume_units.go: systemd
//
// The parts are in the layers node, service and control (docs/development/architecture.md). A part that needs one
// above it declares an interface.
//
// A new feature is a package with a Deps struct and a constructor. Build it in parts.go, and add
// its calls to routes.go and its goroutines to tasks.go. The tests here run whole nodes.
//
// The design of lanes, and of a node that is also a host, is in appliance/docs/development/io-path.md.
//
// # Invariants
//
// These invariants span the packages:
//
//  1. NoLateChange: no change is submitted to the kernel after its deadline or abort.
//  2. Nothing that an initiator sends can end the process, block another session or write outside its LUN.
//  3. OnePlace: while an image moves, its commands reach only the file that the database names.
//  4. OneTaskSet: a reset completes only when no node can execute a command that it received earlier, including a
//     copy into the LUN.
package daemon
