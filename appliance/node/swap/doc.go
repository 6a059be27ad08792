// Package swap makes a copy of an image that is in use equal to it, and exchanges the two on all nodes at once.
//
// The Leader runs on the coordinator of the image's volume. Each node that has the image open is a Participant: it
// logs what its hosts change, and tells the Leader, which copies that again. When little is left, the nodes hold
// the image's commands, the Leader copies the rest, and one transaction of the database decides.
//
// At every moment, commands reach one file only (OnePlace), by these rules:
//
//   - The transaction needs an answer from every holder that it holds, is idle, and has told all its changes.
//   - It needs the coordinator's seal, which proves that there was and is no other holder.
//   - A node that has said that it holds goes on only when it knows the outcome: from the Leader, or from the
//     database, where its question voids a transaction that is not made yet.
//
// A Leader that dies or gives up before the transaction has changed nothing that hosts see.
//
//   - order.go: the messages
//   - leader.go, converge.go, hold.go: collecting changes; catching up with the writers; the swap
//   - participant.go, session.go: a node's part
//
// The design is in appliance/docs/development/moves.md.
package swap
