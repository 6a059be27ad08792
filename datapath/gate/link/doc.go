// Package link is the protocol between a gate and a copy server. A gate uses the same Session for a copy in its own
// process and for one behind a connection.
//
// A connection begins with a hello, which the server welcomes or refuses. NBD's transmission phase with simple replies
// follows, as between the kernel and a gate, with two differences: every write is durable, so there is no FLUSH, and
// the error 61 is a medium error. The caller dials, authenticates and times requests out.
//
// # Invariants
//
//   - Every submitted request completes exactly once, and only when nothing uses its Data any more.
//   - Requests and replies that are ready together cross each hop together. Nothing waits to fill a batch.
//   - A successful request allocates nothing. A connection has Window requests in flight, in fixed buffers.
//   - Only a read reports ErrMedium.
//
// # Files
//
//	session.go, ending.go   requests, and what all sessions have in common
//	hello.go, errno.go      wire formats
//	client.go               a session over a connection
//	serve.go, relay.go      the other side of that connection
//	buffers.go              memory for requests
//	file.go                 a session as an io.ReaderAt and io.WriterAt
package link
