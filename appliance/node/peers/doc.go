// Package peers carries the management calls between nodes: JSON over HTTPS on members.NodePort, with the nodes'
// certificates. The design is in docs/development/calls.md.
//
// A package declares each of its calls once, as a Route, a Stream or a Download, and registers the handler in its
// RegisterPeerRoutes. Nodes of different releases call each other, so methods, paths and JSON fields must stay.
//
// Invariant: a call that may have run is repeated only if its declaration allows that.
//
// Files:
//   - route.go: Route, and the ways to reach nodes
//   - coordinator.go: the way to a volume's coordinator through a takeover
//   - stream.go: calls whose response is not a single value
//   - wire.go: the encoding of requests, responses and errors
//   - client.go, members.go, features.go: the other nodes and their features
//   - connections.go, line.go: connections that outlast a call
//   - handler.go: the server's entry point
package peers
