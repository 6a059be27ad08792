// Package raid is the coordinator's side of a mirror on md RAID1. It carries out rules 8 to 15 of package gate, whose
// comment has the guarantees and the terms.
//
// Nothing here starts a goroutine. The caller bounds each call with its context, and repeats it.
//
//   - rules.go has the decisions as pure functions.
//   - record.go has the writes of the record in a term, and the confirmation of a term for a copy server.
//   - coordinator.go starts and stops a term's array, and members.go changes its members and its size.
//   - copies.go has what happens without a term: a new mirror, a new copy, `mirror use` and a restored database.
//
// The simulation in the tests runs these steps and the gates' state machine against a model of md. The only
// loss that it accepts is the destruction of a sector on every copy that the record names.
//
// # Transactions
//
// A write of the record that has returned an error may have taken effect, or may still do so. Three habits make that
// harmless. Each write is conditional on the record's revision. A step goes on only after a write of its own has been
// confirmed, which also defeats all earlier attempts. And the gates cover a leg from before the attempt to make it
// current until a confirmed drop.
package raid
