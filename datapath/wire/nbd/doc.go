// Package nbd serves images to tools, and carries redirected I/O to and from nodes that lack the
// multiplexed connections of package mux. It implements standard NBD
// (NetworkBlockDevice/nbd, doc/proto.md), so nbdinfo, nbdcopy, qemu-img and QEMU can test and debug
// it. A Server serves Exports, a Client accesses one, and a DataPath keeps a Client per image of a
// volume.
//
// It supports the fixed newstyle handshake, STARTTLS, simple and structured replies, block sizes,
// FUA, FLUSH, TRIM, CACHE, WRITE_ZEROES, multiple connections, and BLOCK_STATUS for base:allocation
// and, on a BitmapExport, qemu:dirty-bitmap:NAME.
//
// Extended headers are refused with NBD_REP_ERR_UNSUP, as the standard allows. libnbd and QEMU then
// use structured replies.
//
// # Abandoned requests
//
// An unanswered request may still be executed at any later time and overwrite a newer write. The
// connections of a Client therefore form a set that fails as a whole. If one is lost, or a
// modifying call is abandoned after it was sent, all are closed and the next call opens a new set.
// A node's export name contains its incarnation and the number of the set (see Name). Before the
// server executes a new set's first request, it cancels and waits for every operation of the node's
// earlier sets on that image.
//
// A change also carries the protocol.Limit of its context. The Client does not send it after that,
// and the server passes the stated deadline on to the Export.
//
// # Buffers
//
// The Client uses a call's buffer only until the call returns. It discards a late reply to an
// abandoned read. If data is moving into or out of the buffer when a call is abandoned, the set is
// closed and the call returns once that has stopped.
//
// # The caller's duties
//
// Call Server.Stop and Client.Close or DataPath.Close, and wait for them. Options.Open must refuse
// outdated nodes and epochs; this package only orders the requests of one node. Exports are called
// from many goroutines and must return soon after their ctx ends.
//
// # Files
//
//	proto.go, option.go, errno.go, name.go      wire formats
//	transport.go, tcp.go                        buffering, TLS and socket options
//	server.go, handshake.go, registry.go        accepting connections, superseding sets
//	conn.go, operation.go, batch.go, outbox.go  executing requests and sending replies
//	context.go, pool.go                         BLOCK_STATUS and payload buffers
//	upgrade.go                                  handing a connection to package mux
//	limit.go                                    deadlines of changes
//	export.go, image.go                         what a Server serves
//	client*.go, dial.go, datapath.go            the client
package nbd
