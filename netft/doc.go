// Package netft is a node's fault-tolerant cluster network. It finds the networks shared with other
// nodes, exchanges heartbeats on each, detects failed nodes, and routes each node's cluster address
// over the best working network. Connections between nodes survive the loss of a network, because
// the route moves while the addresses stay.
//
// Fabric joins the packages below it: link reports the interfaces, network groups them and assigns
// metrics, heartbeat sends and timestamps the messages of package beat (in the kernel through
// bpf/heartbeat where possible), detector decides what has failed, pathmtu finds paths that drop
// full-size packets, locate finds peers whose addresses have changed, and route maintains the routes.
//
// fabric.go starts and stops them, plan.go derives the heartbeat paths, worker.go reacts to changes
// and verdicts, routing.go chooses the routes, report.go delivers verdicts and statistics, and
// state.go saves the peers.
//
// The design is in appliance/docs/development/networks.md.
//
// # The caller's duties
//
// The Fabric works in the network namespace of the thread that calls Start. Call SetPeers and
// SetSettings whenever the peers or the cluster's network settings change; until then those of the
// StateFile apply. Publish Interfaces to the other nodes whenever Options.Changed is called. The
// heartbeat key, the settings and the port must be the same on all nodes. Close removes the routes
// and the cluster address.
package netft
