// Package nbd serves images to tools, and admits the connections of nodes for package mux. It implements standard NBD
// (NetworkBlockDevice/nbd, doc/proto.md), so nbdinfo, nbdcopy, qemu-img and QEMU can use it. A Server serves Exports,
// and a Client reads and writes one for imports and exports.
//
// It supports the fixed newstyle handshake, STARTTLS, simple and structured replies, block sizes,
// FUA, FLUSH, TRIM, CACHE, WRITE_ZEROES, multiple connections, and BLOCK_STATUS for base:allocation
// and, on a BitmapExport, qemu:dirty-bitmap:NAME.
//
// Extended headers are refused with NBD_REP_ERR_UNSUP, as the standard allows. libnbd and QEMU then
// use structured replies.
//
// # Nodes
//
// A node upgrades its connection after STARTTLS, and opens each image as a stream of package mux. An unanswered
// request may still be executed at any later time and overwrite a newer write. The export name of a stream therefore
// contains the node's incarnation and the number of a set (see Name). Before Server.Admit admits a new set, it cancels
// and waits for every operation of the node's earlier sets on that image.
//
// # The caller's duties
//
// Call Server.Stop and Client.Close, and wait for them. Options.Open must refuse
// outdated nodes and epochs; this package only orders the requests of one node. Exports are called
// from many goroutines and must return soon after their ctx ends.
//
// # Files
//
//	proto.go, option.go, errno.go, name.go      wire formats
//	transport.go, tcp.go                        buffering, TLS and socket options
//	transmission.go                             requests and replies for other protocols
//	server.go, handshake.go, registry.go        accepting connections, superseding sets
//	conn.go, operation.go, outbox.go            executing requests and sending replies
//	context.go, pool.go                         BLOCK_STATUS and payload buffers
//	upgrade.go                                  handing a connection to package mux
//	export.go, image.go                         what a Server serves
//	client.go, clientread.go, dial.go           the client
package nbd
