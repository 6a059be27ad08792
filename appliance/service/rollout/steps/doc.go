// Package steps makes the decisions of a rolling update. It does no I/O and reads no clock.
//
// The update is one record in the cluster database, which changes only by compare-and-swap. No node drives the others.
// The record says whose turn it is, and that node updates itself:
//
//	pending → verified → installing → installed → rebooting → recovering → done
//
// The other nodes only stop an update whose current node has gone silent. So there is no leader whose reboot needs a
// takeover, and no delayed order can reboot a node out of turn. These rules hold, and TestSimulation has a mutant for
// each:
//
//   - No slot is written until every node has verified its own copy of the bundle with its own key.
//   - A node records a step before it acts, so that it knows after a crash what may have happened.
//   - A node reboots only while the cluster is healthy and can spare the node.
//   - A turn ends only when the new version is confirmed, and the hosts have had their paths back for SettleTime.
//   - A rollback stops the update. Only an administrator repeats the attempt.
//   - After a stop or a cancellation, a node withdraws an image that it has written but not booted. Otherwise a later
//     power cut would update the node by surprise.
//   - Every wait has a limit, which each node measures on its own monotonic clock.
//
// The update from release 0.8 is an exception if the cluster has mirrors: one node then acts for the rest (proxy.go).
package steps
