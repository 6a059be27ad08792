package nbd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

const (
	dialTimeout = 5 * time.Second
	callTimeout = time.Minute
)

// ErrClosed is returned by calls after Close.
var ErrClosed = errors.New("nbd: the client is closed")

var errUnanswered = fmt.Errorf("a request was not answered in %v", callTimeout)

// Client reads and writes one export of a server that has structured replies. It connects on demand, also after a lost
// connection. Its methods block and are safe for concurrent use; the caller bounds the number of calls in flight.
//
// A call whose ctx ends closes the connection, so that its buffer is free on return. The calls on a lost connection
// fail with protocol.ErrUnreachable, and may still take effect later.
type Client struct {
	dial   func(context.Context) (net.Conn, error)
	export string

	mu     sync.Mutex // guards what follows; it is held during a dial
	conn   *clientConn
	closed bool
}

// NewClient returns a client of the named export on the connections that dial opens.
func NewClient(dial func(context.Context) (net.Conn, error), export string) *Client {
	return &Client{dial: dial, export: export}
}

// Read fills p, which has at most MaxPayload bytes, from off.
func (c *Client) Read(ctx context.Context, p []byte, off int64) error {
	return c.do(ctx, requestHeader{command: cmdRead, flags: cmdDF}, p, off) // DF: the data comes in one chunk
}

// Write stores p, which has at most MaxPayload bytes, at off.
func (c *Client) Write(ctx context.Context, p []byte, off int64) error {
	return c.do(ctx, requestHeader{command: cmdWrite}, p, off)
}

func (c *Client) do(ctx context.Context, r requestHeader, p []byte, off int64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if off < 0 || len(p) > MaxPayload {
		return fmt.Errorf("nbd: %d bytes at %d: %w", len(p), off, unix.EINVAL)
	}
	conn, err := c.connect(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, callTimeout, errUnanswered)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.fail(context.Cause(ctx)) })()
	r.off = uint64(off)
	r.length = uint32(len(p))
	return conn.call(&pendingCall{requestHeader: r, buf: p, done: make(chan error, 1)})
}

// connect returns a working connection, and opens one if necessary.
func (c *Client) connect(ctx context.Context) (*clientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	if c.conn != nil && c.conn.failure() == nil {
		return c.conn, nil
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := c.dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("nbd: connect: %w: %w", protocol.ErrUnreachable, err)
	}
	err = negotiate(ctx, raw, func() error {
		if err := requestOption(raw, optStructuredReply, nil); err != nil {
			return err
		}
		return requestOption(raw, optGo, goRequest{c.export, []uint16{infoBlockSize}}.append(nil))
	})
	if err != nil {
		return nil, fmt.Errorf("export %q: %w", c.export, err)
	}
	c.conn = newClientConn(raw)
	go c.conn.receive()
	return c.conn, nil
}

// Close fails the calls in flight and waits for the client's goroutine.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if c.conn != nil {
		_ = c.conn.raw.SetWriteDeadline(time.Now().Add(closeGrace))
		c.conn.send(requestHeader{command: cmdDisc}, nil)
		c.conn.fail(ErrClosed)
		<-c.conn.ended
	}
	return nil
}

// pendingCall is a client's request in flight. Only the receiver ends it, so the caller never gets back a buffer that
// is still being filled.
type pendingCall struct {
	requestHeader
	buf    []byte
	filled bool
	err    error      // from an error chunk
	done   chan error // gets the result; capacity 1
}

// clientConn is a connection in its transmission phase. Callers send their own requests, and one goroutine receives.
type clientConn struct {
	raw     net.Conn
	in      *bufio.Reader
	ended   chan struct{} // closed when the receiver has ended
	sending sync.Mutex

	mu     sync.Mutex // guards what follows
	calls  map[uint64]*pendingCall
	cookie uint64 // of the last call
	err    error  // why the connection has failed
}

func newClientConn(raw net.Conn) *clientConn {
	return &clientConn{raw: raw, in: bufio.NewReader(raw), ended: make(chan struct{}), calls: map[uint64]*pendingCall{}}
}

// call sends a request and waits for its result.
func (c *clientConn) call(k *pendingCall) error {
	if err := c.register(k); err != nil {
		return err
	}
	c.send(k.requestHeader, k.buf)
	return <-k.done
}

func (c *clientConn) register(k *pendingCall) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.cookie++
		k.cookie = c.cookie
		c.calls[k.cookie] = k
	}
	return c.err
}

// send writes a request, or fails the connection.
func (c *clientConn) send(r requestHeader, buf []byte) {
	pieces := net.Buffers{make([]byte, requestSize)}
	r.put(pieces[0])
	if r.command == cmdWrite {
		pieces = append(pieces, buf)
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	if _, err := pieces.WriteTo(c.raw); err != nil {
		c.fail(err)
	}
}

// fail closes the connection. The receiver then fails its calls with the first cause.
func (c *clientConn) fail(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = fmt.Errorf("nbd: connection lost: %w: %w", protocol.ErrUnreachable, cause)
		_ = c.raw.Close()
	}
}

func (c *clientConn) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}
