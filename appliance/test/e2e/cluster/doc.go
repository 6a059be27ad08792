// Package cluster tests whole clusters under faults: real daemons in network namespaces share one
// LUN, and initiators of package load write through all of them at once. In the tests whose names end in
// OnOwnKernels each node has a kernel of its own, and writes to the disk's sectors.
//
// # Torture
//
// A slow disk never excuses a fencing or a lost session. `make suite NAME=torture` takes these variables:
//   - LUNAR_MINUTES (10) is the duration.
//   - LUNAR_SEED (2) orders the faults. An even seed fences by the power switch. An odd seed fences by guard and lease,
//     and suspends a kernel for at most half a lease.
//   - LUNAR_FAULTS (all) selects faults, as in "kill,suspend,late".
//   - LUNAR_PACE (100ms) is each initiator's pause before a command.
//   - LUNAR_LEASE (2s) should be 6s on a busy machine.
//
// appliance/docs/development/benchmarks.md describes how the pauses are measured.
package cluster
