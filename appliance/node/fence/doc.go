// Package fence ensures and proves that an evicted node can no longer write to a volume. A
// coordinator mounts only with that proof.
//
// A volume uses one of three methods. With reservations, each node registers its own key with the
// LUN, and fencing removes the victim's key (PREEMPT AND ABORT) until READ KEYS shows that it is
// gone. With an agent, a command of the user switches off the victim or its path. With a lease,
// fencing waits until the victim must have stopped itself at its deadline; that is the weakest
// method, and [Fencer.Describe] says so.
//
// The caller opens one Fencer per volume and node. It calls Admit before the first I/O to the
// device, Fence before it mounts, Check when the LUN reports a reservation conflict, and Sweep
// periodically while it is coordinator. A fenced incarnation never registers again.
//
// preemption.go and registration.go hold the rules as state machines without clock, I/O or
// goroutine. A seeded simulation runs them against LUNs that lose responses and nodes that stop at
// any step.
package fence
