// Package owner records who has a volume mounted, and finds out what has happened to the volume since the last term.
//
//   - owner.go, node.go: the owning cluster or standalone node, and the token of the chains
//   - label.go: the volume's identity, and the setup that it takes along to another cluster
//   - mount.go: the evidence of a repair; opening the chains, and recording their clean end
//   - heir.go: whether the last term's unfinished snapshots can be trusted
//
// Its invariants:
//
//   - A volume of another cluster or node, or of a later epoch, is refused unless it is taken over.
//   - While the volume has chains, its owner has their token. A release that knows no chains therefore refuses it.
//   - Only SetDelegationMark changes the mark of read delegations. Release 0.8 refuses a volume that has it.
//   - The evidence of a repair is read before the term changes anything.
package owner
