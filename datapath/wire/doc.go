// Package wire carries the layout protocol between nodes. A Client is the proxy for a volume's
// coordinator on another node (it implements protocol.Coordinator), and a Server passes its calls
// to the local coordinator. gRPC with mutual TLS carries layouts, recalls and changes of the
// namespace. Redirected reads and writes use the Client's DataPath instead.
//
// # Sessions
//
// A node has one session per volume and term, which outlives its connections. The session's stream
// carries grants and recalls to the holders; calls are separate RPCs. One stream, from its Welcome
// to its end, and the calls made during it are a turn. Four rules preserve the invariants of
// package protocol when a connection breaks.
//
// The coordinator's messages are numbered, kept until acknowledged and resent on the next stream,
// so no grant is lost or applied twice. A recall ends only with the node's answer.
//
// When a stream breaks, the calls of its turn are cancelled. The node's next turn begins after the
// last of them has returned, so no abandoned attempt takes effect late. It does not wait for a change
// that has begun long work (protocol.OnLongWork); the retry of that change does.
//
// A Hello lists the node's holders, and the server detaches all others. An Attach whose reply was
// lost therefore leaves nothing behind.
//
// Grants for a slow or disconnected node are merged per image, newer extents replacing older ones,
// so the backlog is bounded by the size of the layouts. A later recall may thus overtake a grant,
// but a later grant never overtakes a recall.
//
// # Links
//
// The sessions of a node with the coordinators on another node share one connection, a link. The link's pings detect
// a dead peer and carry the server's clock for all of them, so an idle session sends nothing. When a link breaks, all
// its turns end. The end of a turn leaves the link and its other turns alone, unless a cancelled call may still be in
// transit: see link.flush. Each session has its own flow control window and its own slots for calls.
//
// # The caller's duties
//
// Provide certificates of the cluster's CA whose common names are the nodes' names. Call Server.End
// when a term's coordinator has closed. Close a Client only after the images attached through it
// are closed or attached elsewhere.
//
// # Files
//
//	client.go, client_conn.go, attachment.go  the Client's turns, grants and recalls
//	link.go, pool.go, server_link.go          shared connections and their pings
//	client_calls.go, client_files.go          the Client's calls
//	server.go, session.go, stream.go          the Server's sessions and turns
//	server_calls.go, server_files.go          the Server's handlers
//	outbox.go, merge.go                       resending and merging
//	deadline.go                               deadlines of changes; unanswered changes
//	locks.go, snapshots.go, stalls.go         both sides of these calls
//	codec.go, errors.go                       encoding of messages and errors
//	options.go, limits.go, socket.go          configuration
package wire
