// Package reconcile keeps this node's volumes and targets as the cluster database describes them,
// and watches what changes by itself.
//   - reconciler.go: applies what other nodes have changed
//   - restore.go: the daemon's start and stop, a change of cluster, and retries
//   - monitor.go: polls free space, paths, device sizes and ext4's errors
//   - state_log.go: records each change of a volume's state as an event
package reconcile
