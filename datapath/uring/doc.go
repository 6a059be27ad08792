// Package uring is the data path's I/O engine: asynchronous disk and socket I/O through io_uring.
//
// An Engine has one or more Rings. A Ring is one locked OS thread with one io_uring. Everything
// submitted on it completes by a callback on that thread, in batches, without a goroutine or an
// allocation per I/O.
//
// The design decisions are in appliance/docs/development/io-path.md.
//
// # The caller's duties
//
// Submit, Cancel, Attach and all methods of a Socket must be called on the ring's thread, that is,
// from callbacks. Other goroutines use Post, or block in Engine.Do.
//
// A callback must not block, because that stalls every connection of the ring. Register, File.Close
// and Engine.Close wait for the rings and must not be called from a callback.
//
// An Op and its Buf belong to the engine from Submit until Done. If Done finds Op.Held set, the
// request could not be cancelled and the kernel still owns Buf.
//
// # Performance
//
// Buffers from the Pool are aligned for O_DIRECT and registered with the kernel. Other buffers work
// too, a little slower. On a ring's thread, Ring.Buffers provides the Pool's buffers without a lock.
//
// If GOMAXPROCS exceeds the number of rings, a busy ring keeps its P while it waits for the kernel,
// which saves a scheduler hand-over per batch. Leave enough Ps for the rest of the program. A ring
// with few operations in flight, whose waits are short on average, busy-waits for up to Options.Spin.
//
// # Bounds
//
// Each ring has at most Options.InFlight operations in the kernel and Options.Queue waiting; more
// fail with ErrQueueFull. For a block device and all files on it, the rings together have as many
// operations in the kernel as its queue takes (nr_requests). Options.Sockets bounds the sockets per
// ring, and MaxPosts the functions waiting in Post. Op.Urgent is exempt
// from the limits on operations, within a reserve of its own.
//
// # Files
//
//	engine.go, options.go, close.go      starting and stopping
//	ring.go, slot.go, post.go, spin.go   a ring's event loop
//	priority.go, delegate.go             its thread's nice value; handing work to goroutines
//	op.go, submit.go, do.go, discard.go  disk operations
//	deadline.go, held.go                 deadlines, cancellation, buffers that the kernel holds
//	file.go, depth.go                    registered files and the limit per device
//	socket.go, pages.go, watch.go        sockets, zero-copy sends, polled descriptors
//	pool.go, cache.go                    the buffer pool and its cache for each ring
//	clock.go, faulty.go                  timing hooks and fault injection
package uring
