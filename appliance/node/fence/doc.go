// Package fence ensures and proves that an evicted node can no longer write to a volume. A
// coordinator mounts only with that proof.
//
// A volume uses one of three methods. With reservations, each node registers its own key with the
// LUN, and fencing removes the victim's key (PREEMPT AND ABORT) until READ KEYS shows that it is
// gone. With an agent, a command of the user switches off the victim or its path. With a lease,
// fencing waits until the victim must have stopped itself at its deadline; that is the weakest
// method, and [Fencer.Describe] says so.
//
// A mirrored volume needs none of them; see mirror.go.
//
// The caller opens one Fencer per volume and node. It calls Admit before the first I/O to the
// device, Fence before it mounts, Check when the LUN reports a reservation conflict, and Sweep
// periodically while it is coordinator. A fenced incarnation never registers again.
//
// preemption.go and registration.go hold the rules as state machines without clock, I/O or
// goroutine. A seeded simulation runs them against LUNs that lose responses and nodes that stop at
// any step.
//
// # Reservation rules
//
// The nodes share a reservation of type 7h (Write Exclusive, All Registrants). A key consists of a 16-bit hash of the
// cluster ID, a 16-bit node number and a 32-bit incarnation. The simulation finds a double mount or a late write if any
// of these rules is dropped:
//
//  1. Only READ KEYS proves that a node is fenced, because a target may accept a preemption and keep the key.
//  2. Fencing uses PREEMPT AND ABORT, because a plain PREEMPT leaves the victim's commands running.
//  3. If the response was lost or the key was already gone, fencing waits DefaultDrain for running commands.
//  4. A node registers only when it is admitted, and checks its admission again afterwards. A fenced incarnation never
//     registers again.
//  5. A new path is registered only while the node is idle. Otherwise a node that is being fenced could reopen the disk
//     to its queued writes.
//  6. A node never removes its own key if the key may be the last, because the reservation would end with it. The
//     coordinator sweeps stale keys instead.
//
// The sweep aborts no commands of a node that has left cleanly, because the LIO target of Linux 6.1 can deadlock in
// PREEMPT AND ABORT while that node shuts down.
package fence
