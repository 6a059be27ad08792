// Package mux carries the redirected I/O of all volumes and images between two nodes on a few connections. Both ends
// of a connection run on lanes, so a read or write needs no goroutine.
//
// The design is in appliance/docs/development/io-path.md.
//
// # Connections
//
// A node connects to its peer's NBD port, authenticates with TLS and sends a private option. Both ends then derive keys
// from the TLS session, and exchange frames that are encrypted with AES-GCM. crypto/tls would copy each payload twice
// more at each end.
//
// # Streams
//
// A stream carries one image's requests. It has a node's export name, by which nbd.Server.Admit orders it after the
// node's earlier streams to that image.
//
// An unanswered change may still be executed and overwrite a newer write. So a client that abandons a change closes its
// stream, which fails the stream's other requests and leaves other images alone. The server confirms the next stream
// only after all operations of the earlier streams have ended, whichever connection they had. The client sends no
// request before that confirmation. A change also carries its deadline on the server's clock.
//
// If the peer stays silent after such a close, the client resets the connection. The kernel then drops the abandoned
// change and does not deliver it when a partition heals.
//
// # Flow control
//
// Neither end ever stops reading, so a slow image delays no other image. The client sends the streams' requests
// round-robin, within a window for each volume. The server refuses a request that exceeds its memory, and the client
// reports protocol.ErrUnsent. Window and memory follow one rule: a user may hold no more than it leaves free.
//
// # The caller's duties
//
// Close each DataPath and stop the Server before the engine closes. Exports run their Carriers on that engine.
//
// # Files
//
//	frame.go, cipher.go                   the wire format and its encryption
//	lane.go, conn.go, fifo.go             a connection on a lane
//	client.go, datapath.go                the connections to each peer; the calls of a volume
//	client_conn.go, stream.go, sweep.go   the client's end of a connection; abandoned requests
//	server.go, server_conn.go             the server's end of a connection
//	served.go, server_request.go          its streams and their requests
//	memory.go                             the server's budget and buffers
package mux
