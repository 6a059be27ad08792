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
// The design is in appliance/docs/development/failover.md.
package elections
