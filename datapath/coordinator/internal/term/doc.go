// Package term keeps the state of one coordinator's tenure: which calls are running, which nodes take part, and whether
// the volume has failed here. It knows nothing of images.
//
//   - term.go: calls, background work and the barrier
//   - lane_calls.go: the calls of one lane, which need no shared lock
//   - nodes.go, fence.go: the nodes' processes, and the fencing of silent ones
//   - delegations.go: the wait for the read delegations of earlier terms
//   - locks.go: file locks
//   - cas_results.go: the results of COMPARE AND WRITE, which runs once in a term
//   - stalls.go: passing stalled writes on to all nodes, under the rules of protocol/stall.go
//   - failure.go: errors that end the term
//
// Its invariants:
//
//   - EpochOrder: a call of another epoch or an ended term is refused (EnterEpoch).
//   - NoLateWrite: all work on the volume is a call or background work, and Wait outlasts both.
//   - RecallBeforeChange: the barrier passes once each member has acknowledged the term or has been expelled.
//
// No lock of another package is taken under the locks of a Term.
package term
