// Package lease is this node's presence in its cluster: its session, its last view of the
// others, and the deadline and the guard process that stop its I/O when the session may have ended.
// A node in no cluster has a membership too, without guard and servers.
//
// The Manager lives as long as the daemon. Init, join and leave replace its Membership, so callers
// ask Manager.Current each time.
//   - manager.go, membership.go: opening, starting and closing a membership
//   - view.go: which nodes are members, and which have a session
//   - deadline.go, next_step.go: stopping and resuming I/O, and the choice of when
//   - read_cache.go: whether reads may be served from the cache
//   - guard.go: starting, renewing and replacing the guard process
//   - legs.go: the legs of mirrors, which every guard must have
//   - incarnations.go: the next session waits for the I/O of the lost one
//   - isolation.go: whether this node or another one is cut off
//   - liveness.go: signs of life of a node that has lost its session
//   - eviction.go: this node is evicted, or evicts one whose lunard has ended
//   - servers.go: the ports on which other nodes reach this node's coordinators
//
// The design is in appliance/docs/development/failover.md.
package lease
