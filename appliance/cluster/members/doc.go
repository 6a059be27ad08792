// Package members manages which nodes form the cluster, and runs the database that they share.
//
// A node starts alone, with an embedded etcd member that has no listeners and syncs every write, or
// with an external etcd. Init makes it a cluster, and Join adds it to one with a one-time token.
// Then 1, 3 or 5 nodes run an etcd member and the others call those. All ports use mutual TLS with
// the cluster's own CA, and check for revocation at every handshake.
//
// Manager changes this node's membership. It is built on Engine, Registry and Keyring, which do not
// call it.
//
//   - Manager: manager.go, background.go, status.go; init.go, join.go, admit.go, token.go, leave.go
//     and evicted.go for entering and leaving; nodeapi.go for calls between nodes; restore.go.
//   - Which nodes vote: voter_plan.go decides and reconciler.go acts.
//   - Engine: engine.go, etcd_config.go, dial.go, stopping.go, save.go; leader.go and candidacy.go for a lost leader;
//     disk_*.go for a full or failing state disk; external_*.go for an external etcd that was rolled back,
//     which nodes detect through external.json in the state directory and through each volume's epoch.
//   - Registry: registry.go, network.go for addresses and interfaces, and old_nodes.go for nodes that are too old.
//   - Keyring: keyring.go, identity.go, tls.go, vault.go.
package members
