package iscsi

import "time"

// Lane is one of the host's I/O threads. A connection lives on one lane: all its callbacks run
// there, one at a time, and the backends that it calls complete there.
type Lane interface {
	// Index returns the lane's number, which scsi.Backend's methods take.
	Index() int
	// Attach takes ownership of a connected stream socket. Its O_NONBLOCK flag may be set, and the
	// lane may change it. On an error the caller keeps fd. Attach is called on the lane.
	Attach(fd int) (Socket, error)
	// Post runs fn on the lane; it may be called from any goroutine. It fails when the lane has
	// closed.
	Post(fn func()) error
	// OnBatch runs fn on the lane after each batch of completions and posted functions, before the
	// thread sleeps. The server flushes its responses there.
	OnBatch(fn func())
	// OnTick runs fn on the lane about four times a second. The server checks time limits there.
	OnTick(fn func(now time.Time))
}

// Socket is a connected stream socket on a lane. Its methods are called on the lane; done runs
// there too.
type Socket interface {
	// Recv reads at least one byte, into p and then into rest, which may be empty; one Recv may be
	// under way at a time. n is 0 with a nil error at the peer's orderly close. p and rest must
	// stay untouched until done, which is never called before Recv returns.
	Recv(p, rest []byte, done func(n int, err error))
	// Send writes all of bufs (at most MaxSendBuffers); one Send may be under way at a time. The
	// buffers must stay untouched until done, which may be called before Send returns.
	Send(bufs [][]byte, done func(err error))
	// Pages maps n bytes of zero-copy memory for this socket alone. A socket has at most one
	// mapping at a time. An error means that no such memory is available.
	Pages(n int) (Pages, error)
	// Close ends both directions. Calls in flight complete with an error first; then the descriptor
	// is closed and closed is called.
	Close(closed func())
}

// MaxSendBuffers bounds one Send: the kernel takes 1,024 vectors at most (UIO_MAXIOV).
const MaxSendBuffers = 1024

// Buffers is the host's pool of aligned buffers for command data.
type Buffers interface {
	// Get returns a buffer of n bytes, 4,096-aligned, content undefined; nil when the pool has
	// none left. The caller owns it until Put. Its capacity is what it takes from the pool.
	Get(n int) []byte
	// Put takes back a buffer that Get returned.
	Put(p []byte)
}

// SizedBuffers are Buffers of a fixed total size. The server divides them among the lanes and the initiators'
// addresses, so that an initiator that has died cannot hold them all.
type SizedBuffers interface {
	Buffers
	// Size returns the size of the pool in bytes.
	Size() int64
}

// Pages are buffers of one socket that Send can transmit without a copy. The network refers to them
// until the peer has read them, which is later than done, so a buffer may be put back only after
// the peer has acknowledged it. The methods are called on the lane.
type Pages interface {
	Buffers
	// Close unmaps the pages, even those in use. Data that the peer has yet to read stays intact.
	Close() error
}
