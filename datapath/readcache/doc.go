// Package readcache keeps copies of blocks that hosts read repeatedly. A node has one Store for all volumes.
//
// The package does not know when a block may be cached; packages volume and coordinator decide that. It guarantees
// that a block which has been declared changed is never returned, whichever way a fill and the change interleave:
//
//   - Every entry has an owner, a Scope. The entry is dead once its owner has removed it, or was cleared or closed.
//   - A fill takes a Ticket before its read begins, and stores nothing if a change of its range has begun since, or
//     was in progress then (TicketOnce).
//
// Lookups, fills and changes allocate nothing, and never wait for more than the copy of one block.
//
//   - store.go: the index and eviction
//   - scope.go: owners, changes and tickets
//   - admission.go: which misses are worth a fill
//   - slots.go: the memory for blocks
//
// appliance/docs/development/read-cache.md has the design.
package readcache
