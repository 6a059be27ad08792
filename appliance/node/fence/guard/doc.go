// Package guard runs a second process that shuts a node's volumes down when the daemon dies, hangs,
// is stopped or misses its deadline. The kernel keeps writing a mounted file system's log and dirty
// pages long after the daemon has stopped; only a file system shutdown ends that.
//
// The daemon calls [Main] first in its main function, and [Start] once. Start runs the daemon's own
// binary as the guard. The daemon hands over each mount before it writes to it ([Guard.Add]), takes
// it back before it unmounts ([Guard.Remove]; the guard's descriptor keeps the mount alive), and
// extends the deadline ([Guard.Renew]). The deadline is in shared memory, so a renewal needs no
// message to the guard. If [Guard.Done] closes before [Guard.Close], the guard is lost, and the
// daemon must give up its volumes or start another guard.
//
// The guard is locked in memory and scheduled in real time where the kernel allows; see
// [Guard.Report]. It covers stops, hangs, crashes, garbage collection and clock steps. It does not
// cover a paused machine; only reservations or a hardware watchdog do.
//
// start.go and killtimer.go run in the daemon; main.go, shutdown.go, devices.go, queues.go, mirrors.go and
// proof.go in the guard. message.go, shared.go and grace.go connect the two. ask.go, line.go and network.go hold the
// protocol between nodes.
//
// # Grace period
//
// The guard spares a daemon that has unmounted everything by its deadline. XFS begins no write after a shutdown, so a
// daemon that has only XFS unmounts left gets UnmountGrace (grace.go), which a watchdog can cut short. ext4 writes
// during its unmount and gets no grace period. Neither does a mount or a repair in progress.
//
// # After the daemon has ended
//
// The guard answers "ended" only when the daemon's last thread is gone, including io_uring workers, and waitIdle has
// its three proofs for every device that the daemon had open. The in-flight counters alone would miss queued requests.
// Until the devices are idle, the guard fails their multipath queues (queues.go), whether or not another node asks.
//
// The guard outlives the daemon for as long as a takeover could wait, which is at most about 15 minutes. A restarted
// daemon waits up to 30 s for its predecessor's I/O.
//
// If the guard did not fail the multipath queues, a returning path would deliver their I/O. Another node can ask the
// guard to end an incarnation early. The guard's proof does not cover a command that the SAN executes after the node's
// initiator has abandoned the command.
package guard
