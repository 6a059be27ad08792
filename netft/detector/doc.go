// Package detector decides from heartbeat arrival times which paths, networks, nodes and daemons of
// a cluster are alive. It is a pure state machine without clock, goroutine or I/O: the same calls
// give the same verdicts.
//
// A path is a peer, a network and an IP family. It is Up while heartbeats pass in both directions,
// Suspect when some were missed, and Lost after the profile's threshold. A Suspect or Lost path is
// Up again only after a hold-down time without a gap. Repeated failures double that time, so a
// flapping link carries no traffic.
//
// A node is Lost when nothing has arrived from it on any network for the threshold. Only this
// verdict may evict or fence.
//
// A daemon is Stalled when its node is alive but the daemon has sent no beat for the threshold.
// Answers from the peer's kernel prove that the node is alive, never that its daemon is.
//
// # Grace
//
// Silence counts only while this node could observe it. After a late tick of the detector, or of
// the kernel that stamps the heartbeats, no state gets worse until a full period has been observed,
// and the unobserved time is subtracted from every silence. A detector whose ticks are all late
// still gives verdicts once per threshold. A path becomes Suspect despite grace if the same peer has
// kept answering on another network, so that a busy node leaves a dead network in time.
//
// # The caller's duties
//
// Call Judge every Options.Tick with all current stamps, and call all methods from one goroutine at
// a time. All times are readings of one monotonic clock, CLOCK_MONOTONIC or CLOCK_BOOTTIME; 0 means
// never.
package detector
