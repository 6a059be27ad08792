// Package failover acts on the elections of coordinators: this node takes a volume over, hands it
// over, or follows the coordinator on another node. The Manager runs a Participant for each volume
// that is online.
//
// # Who becomes coordinator
//
// Package cluster/elections decides, by View.Rank in its rank.go. This package reports whether
// this node has a path to the LUN and receives the results (elections.go). move.go asks for a
// certain node, at the user's request or to balance the coordinators.
//
// # How long a write waits in a takeover
//
// A write waits for a coordinator for Options.Redirected of datapath/volume, a minute by default,
// and then fails; volumes/attacher.go sets those options. A node that has neither path nor
// coordinator, or has lost its session, sends initiators away sooner: see absentLimit in
// export/alua.go, and lease.AwayLimit. The takeover itself waits for the lost node's session
// (cluster.lease in lunard.toml) and for its fencing. A planned unmount has
// lease.HandOverLimit, and a check of the file system has RepairWaitLimit.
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
//
// # Scope of a proof
//
// A proof by agent or by lease is recorded for one volume only, because an agent may cut only the path to one disk. The
// grace periods after an outage (proof_choice.go) apply to a node that has not renewed a session since the observer's
// own outage ended. They therefore do not delay the takeover after the failure of a single node.
//
// # Proofs
//
// Two mounts would destroy a volume, so a coordinator mounts only with proof that its predecessor cannot write. The
// proof comes from persistent reservations (package fence), a fence agent, the predecessor's guard or an expired lease.
// Reservations do not stop reads, so a takeover also waits for the victim's lease to expire, unless the victim's guard
// answers.
//
// Proofs are recorded, so a later coordinator does not fence again.
//
// # Nodes that return
//
// Fencing concerns one incarnation of a node, but an agent acts on the whole machine. A returning node therefore
// declares its old incarnations retired in its renewal record, which ends any fencing or wait:
//
//   - A new process retires all earlier incarnations if no volume's disk is locked by the old process, mounted, held by
//     a repair tool or being written. Otherwise it starts without the declaration.
//   - A process that has lost its session retires that incarnation once its I/O is suspended and its mounts are gone.
//
// A new session alone proves nothing, because old I/O may still be in flight. The declaration does not cover commands
// that the array still holds, so an old reservation key is always preempted.
//
// # What else a lost node leaves
//
// If the lost node also led the database, the other voters campaign in turn (package cluster/members), because Raft's
// election timeout can outlast their leases. A backup or repair is recorded under its node's lease, so it cannot block
// a volume after that node is gone.
//
// # Reads of extent maps
//
// Above 262,144 extents, the read of an extent map starts up to 30 s late if a closed image was just renamed,
// snapshotted or first mapped.
//
// Stopping a node or taking the volume offline interrupts the read within 10 s, and the next coordinator replays the
// log. A stopping node fails the waiting I/O of local programs. A handover also interrupts the read if the node has
// lost the disk, or if an open image above 262,144 extents waits for its map. A waiting handover is cancelled if the
// node is resumed or the destination fails.
//
// # The steps of a takeover
//
//   - The best-ranked node that reaches the disk wins the election and the next epoch in one transaction.
//   - It fences the previous coordinator and records the proof. After a handover, in which the coordinator finishes its
//     calls, unmounts and releases the volume, no fencing is needed.
//   - For a mirrored volume, it promotes its copy (package mirror).
//   - It stops its own sector I/O, mounts the volume and passes the mount to the guard.
//   - Every node reclaims its file locks, attaches its images under the new epoch, waits for its I/O under the old
//     layouts, and acknowledges the term. Direct I/O continues, but no extent changes and no lock is granted until all
//     nodes have acknowledged or are fenced. Writes also wait if a node stays silent for protocol.UnknownGrace.
package failover
