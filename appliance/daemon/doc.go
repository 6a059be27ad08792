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
// # Lane priority
//
// engine.priority lowers the lanes' nice value by up to laneNiceSteps. A nice value is only a weight: a thread that
// shares a CPU with a saturated lane still gets a tenth of that CPU, and by default half of the CPUs have no lane.
//
//   - The guard and the heartbeats are scheduled in real time, so no nice value delays them.
//   - Lease renewals, the database and the garbage collector keep lunard's priority. A lane that needs one of their
//     locks, or meets a collector pause, sleeps and frees its CPU. A test saturates all CPUs with lanes.
//   - A lane's io_uring workers inherit its priority. Go's other threads and lunard's child processes do not.
//   - Nice values count within a scheduling group. If systemd's CPU controller or autogroups give lunard its own group,
//     CPUWeight= divides the CPUs between lunard and a hypervisor's guests. Otherwise the lanes outrank the guests.
//   - The unit permits the change with LimitNICE=, not CAP_SYS_NICE. If the kernel refuses, lunard warns and continues.
//
// # A node that is also a host
//
// The dirty pages of such a machine wait for lunard, so lunard must never wait for them. It runs as an I/O flusher
// (writeback.go) and without swap, and the guard keeps the program's text in memory. If lunard stalls anyway, the
// initiator's pings time out and the pages are written through another node. lunard never searches a Lunar LUN for a
// volume, and refuses the LUNs of its own cluster as volumes.
//
// # Adding a problem
//
// Add a row with a comment to `appliance/service/problemkind/table.go`. For an observable condition, list its service
// in `problemSources` (`appliance/daemon/health.go`). For an operation's result, pass the row's `Newf` to
// `alerts.Registry.Raise`, and later its `Key` to `Resolve`. Status, console, metrics and alerts follow automatically.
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
//
// # Terms in the code
//
//   - Holder: a node with an image open.
//   - Incarnation: the number of a node's database session, renewed by a restart or a lost lease.
//   - Unit: the SCSI logical unit behind a LUN.
//
// # Connections and lanes in lunard
//
// A new connection is assigned permanently to the lane with the fewest connections, where a busy connection counts as
// eight. Its commands run as callbacks on that thread, without a shared lock, goroutine or allocation per command.
//
// Every queue is bounded, and a full queue closes the iSCSI command window.
package daemon
