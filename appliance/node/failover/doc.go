// Package failover acts on the elections of coordinators: this node takes a volume over, hands it
// over, or follows the coordinator on another node. The Manager runs a Participant for each volume
// that is online.
//
// Two mounts would destroy a volume, so a coordinator mounts only with proof that its predecessor cannot write. A new
// session of that node is no such proof, because its old I/O may still be in flight.
//
// The design, with the steps and time limits of a takeover, is in appliance/docs/development/failover.md.
//
// # Who becomes coordinator
//
// Package cluster/elections decides, by View.Rank in its rank.go. This package reports whether
// this node has a path to the LUN and receives the results (elections.go). move.go asks for a
// certain node, at the user's request or to balance the coordinators.
//
// # Files
//   - manager.go: bringing a volume online and offline
//   - participant.go: the state of one volume, and the loop that acts on it
//   - next_step.go: the choice of the next step, as pure functions
//   - takeover.go, handover.go, follow.go: the steps
//   - followed.go: which volumes have just got a coordinator
//   - mirror.go: which nodes can coordinate a mirror, and demoting its copy before a term ends
//   - confirm.go: making sure that a term belongs to the disk that is open
//   - unused_terms.go: releasing terms that were won and not used
//   - fencing.go, fence_request.go, keys.go: fencing others, and keeping this node's keys
//   - proof.go, proof_choice.go, awaited.go: sparing a node that returns, boots or was fenced before
//   - detached.go: acknowledging terms for a node on which the volume is offline
//   - session_loss.go: stopping and resuming all I/O for package lease
//   - outage.go: handing over after the loss of the disk, and waiting for a paused array
//   - holds.go: recalling layouts for a backup or a repair
//   - repair_request.go, fs_checker.go: the check between unmount and mount
//   - serve.go: finding the coordinator that another node calls
package failover
