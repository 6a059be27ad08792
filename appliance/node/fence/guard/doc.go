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
// The daemon also hands over the legs of its mirrors ([Guard.AddLeg]), whose held I/O would keep it from exiting.
//
// The guard is locked in memory and scheduled in real time where the kernel allows; see
// [Guard.Report]. It covers stops, hangs, crashes, garbage collection and clock steps. It does not
// cover a paused machine; only reservations or a hardware watchdog do.
//
// start.go and killtimer.go run in the daemon; main.go, shutdown.go, devices.go, queues.go, mirrors.go and
// proof.go in the guard. message.go, shared.go and grace.go connect the two. ask.go, line.go and network.go hold the
// protocol between nodes.
//
// The grace period and the guard's proof are explained in appliance/docs/development/failover.md.
package guard
