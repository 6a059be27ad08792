// Package elections decides which node coordinates each volume, and tracks by sessions which nodes
// are alive. Its caller does the fencing and mounting and reports each step to the Term.
//
// To change who becomes coordinator, start at View.Rank in rank.go.
//
//   - rank.go is the policy: the order of candidates, when each campaigns, and when a coordinator
//     must hand over.
//   - balance.go gives a returning node its share of the volumes, and returning.go waits briefly for
//     nodes that return together.
//   - move.go carries out the user's move, drain and resume.
//   - assignment.go is the state machine of a term, and term.go the transactions that make it safe.
//   - mirror.go says which nodes may coordinate a mirrored volume.
//   - watch.go builds a View from the database, and run.go is the loop that acts on it.
//   - session.go and session_renewal.go keep this node's session. session_end.go and
//     session_expiry.go end those of other nodes and bound how long they may still act.
//   - retirement.go, fencings.go and outage.go tell whether an ended incarnation still has to be fenced.
//   - holds.go and serving.go keep the records that expire with a session: holds on volumes and
//     acknowledgements of SCSI reservations.
//
// A node calls Client.StartSession, Client.Coordinators and then Coordinators.Run.
//
// # Leases
//
// A node renews its lease with a database write that a quorum confirms. etcd's own leases serve only for cleanup,
// because a deposed leader still answers keep-alives and a new leader extends every lease. Observers count from the
// last renewal that they saw, on their own clocks, whose rates may differ by up to 1%.
//
// # Nodes that return together
//
// After a loss of quorum, nodes wait up to 2 s for each other and mount their shares in parallel.
//
// # Rebalancing
//
// A node that starts, joins, is resumed or regains its lease or disk takes volumes from the busiest node after
// cluster.rebalance_after, until no node has two more than the returning node. Volumes in a backup or repair move
// later. A failed mount ends rebalancing.
package elections
