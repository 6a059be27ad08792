// Package networks joins netft, the heartbeats and routes between nodes, to the cluster database.
//   - fabric.go: starts and stops netft for the database
//   - family.go: chooses the IP version of the cluster addresses, and checks it at a join
//   - follow.go: publishes this node's interfaces and portals, and applies those of the others
//   - discovery.go: chooses the portals for a host by the network on which it asks
//   - verdicts.go: turns netft's verdicts into events and evictions
//   - renumber.go: explains a start with other addresses
//   - state.go: derives a network's state and faults from its paths
//   - service.go: `lunarctl network`, `lunarctl trace heartbeat`, and the metrics
package networks
