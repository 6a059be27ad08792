package nbd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// serverConn is a connection to the server. Its own goroutine reads requests and workers execute
// them. A worker that finishes one sends all replies that are ready.
type serverConn struct {
	srv         *Server
	raw         net.Conn
	ctx         context.Context // of its operations
	cancel      context.CancelFunc
	readStopped atomic.Bool // the server is stopping

	// Set by the handshake.
	stream     *bufferedConn
	export     Export
	flags      Flags
	structured bool
	contexts   []string // selected metadata contexts; the ID is the index plus 1
	block      int64

	window      chan struct{} // a slot per request, from its header until its reply is sent
	workers     sync.WaitGroup
	work        chan *serverOp // to idle workers; closed at the end
	idleWorkers atomic.Int32   // idle workers minus the operations in work
	out         replyQueue
}

func newServerConn(s *Server, c net.Conn) *serverConn {
	n := s.opts.Limits.Window
	sc := &serverConn{srv: s, raw: c, window: make(chan struct{}, n), work: make(chan *serverOp, n)}
	sc.ctx, sc.cancel = context.WithCancel(s.ctx)
	return sc
}

// serve runs the connection from handshake to close.
func (c *serverConn) serve() {
	defer c.close()
	setSocketOptions(c.raw)
	peer := Peer{Address: c.raw.RemoteAddr().String()}
	h := &serverHandshake{serverConn: c, wire: c.raw, peer: peer}
	err := h.run()
	c.srv.handshakeDone(c)
	if err == nil {
		err = c.transmit()
	}
	if err != nil && !isNormalClose(err) {
		c.srv.opts.Log.Warn("nbd: connection ended", "peer", peer.Address, "name", h.peer.Name, "error", err)
	}
}

// isNormalClose reports whether err is an ordinary end of a connection, not worth logging.
func isNormalClose(err error) bool {
	return errors.Is(err, errDone) || errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed)
}

func (c *serverConn) close() {
	c.cancel()
	if c.stream != nil {
		_ = c.stream.Close()
	}
	_ = c.raw.Close()
}

// transmit serves requests until the client disconnects or an error occurs, and waits for all
// operations.
func (c *serverConn) transmit() error {
	c.out.c = c
	err := c.read()
	if !errors.Is(err, errDone) && !c.readStopped.Load() {
		c.cancel() // nobody waits for the answers
	}
	close(c.work)
	c.workers.Wait()
	return errors.Join(err, c.export.Close())
}

// closeGrace is the time that a closing connection has to send its last messages.
const closeGrace = 100 * time.Millisecond

// stopReading accepts no more requests. Those in flight are still answered.
func (c *serverConn) stopReading() {
	c.readStopped.Store(true)
	_ = c.raw.SetReadDeadline(longAgo)
}

// setReadDeadline sets the read deadline without undoing stopReading.
func (c *serverConn) setReadDeadline(t time.Time) {
	_ = c.raw.SetReadDeadline(t)
	if c.readStopped.Load() { // stopReading may have run concurrently
		_ = c.raw.SetReadDeadline(longAgo)
	}
}

// longAgo is a deadline that ends a read at once.
var longAgo = time.Unix(1, 0)

// read receives and dispatches requests.
func (c *serverConn) read() error {
	var head [requestSize]byte
	for {
		if _, err := io.ReadFull(c.stream.r, head[:]); err != nil {
			return c.readError(err)
		}
		r, err := parseRequest(head[:])
		if err != nil {
			return err
		}
		if r.command == cmdDisc {
			return errDone
		}
		op, err := c.admit(r)
		if err != nil {
			return c.readError(err)
		}
		c.dispatch(op)
	}
}

func (c *serverConn) readError(err error) error {
	if c.readStopped.Load() {
		return errDone
	}
	return err
}

// admit waits for a slot and a buffer for a request, and reads its payload.
func (c *serverConn) admit(r requestHeader) (*serverOp, error) {
	if r.command == cmdWrite && r.length > MaxPayload {
		return nil, violation("a write of %d bytes", r.length)
	}
	select {
	case c.window <- struct{}{}:
	case <-c.ctx.Done():
		return nil, c.ctx.Err()
	}
	op := newServerOp(r)
	if op.errno, op.message = c.check(r); op.errno != 0 && r.command != cmdWrite {
		return op, nil
	}
	if r.command == cmdRead || r.command == cmdWrite {
		var err error
		if op.buf, err = c.srv.pool.get(c.ctx, int(r.length)); err != nil {
			return nil, err
		}
	}
	if r.command == cmdWrite {
		if err := c.readPayload(op.data()); err != nil {
			c.srv.pool.put(op.buf)
			return nil, fmt.Errorf("nbd: in the payload of a write: %w", err)
		}
	}
	return op, nil
}

// readPayload reads the data of a WRITE. It fails if that takes longer than Limits.Stall.
func (c *serverConn) readPayload(p []byte) error {
	if c.stream.r.Buffered() >= len(p) {
		_, err := io.ReadFull(c.stream.r, p)
		return err
	}
	c.setReadDeadline(time.Now().Add(c.srv.opts.Limits.Stall))
	_, err := io.ReadFull(c.stream.r, p)
	c.setReadDeadline(time.Time{})
	return err
}

// dispatch gives an operation to an idle or a new worker. The window bounds the number of workers. It does not block.
func (c *serverConn) dispatch(op *serverOp) {
	if c.idleWorkers.Add(-1) >= 0 {
		c.work <- op
		return
	}
	c.idleWorkers.Add(1)
	c.workers.Add(1)
	go func() {
		defer c.workers.Done()
		for ok := true; ok; op, ok = <-c.work {
			c.handle(op)
			c.idleWorkers.Add(1)
		}
	}()
}

// handle executes an operation and sends its reply.
func (c *serverConn) handle(op *serverOp) {
	if op.errno == 0 {
		c.execute(c.ctx, op)
	}
	c.out.send(op)
}

func setSocketOptions(nc net.Conn) {
	if t, ok := nc.(tcpConn); ok {
		_ = t.SetNoDelay(true)
		_ = t.SetKeepAliveConfig(keepAlive)
		setUserTimeout(t, userTimeout)
	}
}
