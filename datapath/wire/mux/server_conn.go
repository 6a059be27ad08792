package mux

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/wire/nbd"
)

const (
	// maxStreams bounds a connection's streams, including closed streams whose operations still run.
	maxStreams = 1 << 16
	// maxReplies ends a connection whose peer keeps sending and does not read.
	maxReplies = 2 * maxStreams
	// verifyInterval is how long a check of the peer's certificate is valid for new streams.
	verifyInterval = time.Second
	// stopInterval is how often a stopping connection looks whether its last reply is sent.
	stopInterval = 5 * time.Millisecond
)

// serverConn is the server's end of a connection.
type serverConn struct {
	server    *Server
	exports   *nbd.Server
	peer      nbd.Peer
	lane      lane
	laneIndex int

	verifyMu sync.Mutex // guards verified
	verify   func() error
	verified time.Time

	// Only the lane uses the remaining fields.
	conn     *conn // nil until the socket is attached
	streams  map[uint64]*servedStream
	live     int              // streams that are not idle yet
	used     int64            // of the memoryBudget
	received []*serverRequest // start after the last frame of a receive
	batches  []*servedStream
	replies  fifo[*serverRequest]
}

// handle implements endpoint.
func (c *serverConn) handle(h *header) error {
	s := c.streams[h.stream]
	switch {
	case h.kind > kindUnmap:
		return violation("the client sent a frame of kind %d", h.kind)
	case c.replies.len() >= maxReplies:
		return fmt.Errorf("mux: the peer has not read %d replies", maxReplies)
	case h.kind == kindOpen && s == nil:
		return c.open(h)
	case h.kind == kindOpen:
		return violation("stream %d was opened twice", h.stream)
	case h.kind == kindClose:
		if s != nil {
			s.end()
		}
		c.answer(h, 0, "")
	case s == nil || s.aborted.Load():
		c.answer(h, statusNoStream, "the coordinator has ended the stream")
	case s.export == nil:
		return violation("a request before stream %d was confirmed", h.stream)
	default:
		return c.accept(s, h)
	}
	return nil
}

// handled implements endpoint. It starts the requests only now, so that it starts none that a later frame or the end
// of the connection has cancelled already.
func (c *serverConn) handled() {
	for _, req := range c.received {
		if req.kind.isChange() {
			if c.conn.socket.peerHasClosed() {
				c.conn.fail(unix.ECONNRESET)
			}
			break
		}
	}
	c.startReceived()
}

func (c *serverConn) startReceived() {
	for _, req := range c.received {
		req.start()
	}
	for _, s := range c.batches {
		s.startBatch()
	}
	clear(c.received)
	clear(c.batches)
	c.received = c.received[:0]
	c.batches = c.batches[:0]
}

// answer replies to a frame that needs no operation.
func (c *serverConn) answer(h *header, status uint32, message string) {
	req := newServerRequest(h)
	req.status = status
	req.message = message
	c.reply(req)
}

func (c *serverConn) reply(req *serverRequest) {
	if c.conn.broken {
		req.free()
		return
	}
	c.replies.push(req)
	c.conn.schedule()
}

// writeNext implements endpoint.
func (c *serverConn) writeNext(time.Time) bool {
	if c.replies.len() == 0 {
		return false
	}
	req := c.replies.pop()
	h := header{kind: kindReply, status: req.status, stream: req.stream, cookie: req.cookie}
	var payload []byte
	switch req.kind {
	case kindOpen:
		h.kind = kindOpened
	case kindClose:
		h.kind = kindClosed
	case kindRead:
		payload = req.buffer.data
	default:
	}
	if req.status != 0 {
		payload = []byte(req.message[max(len(req.message)-maxMessage, 0):]) // the cause is at the end
	}
	c.conn.write(&h, payload)
	req.free()
	return true
}

// failed implements endpoint.
func (c *serverConn) failed(err error) {
	if !errors.Is(err, io.EOF) && !errors.Is(err, unix.ECONNRESET) && !errors.Is(err, nbd.ErrStopped) {
		c.server.running.Go(func() { // the log may block
			c.server.log.Warn("a connection for redirected I/O has ended", "peer", c.peer.Address, "name", c.peer.Name, "error", err)
		})
	}
	for _, s := range c.streams {
		s.end()
	}
	c.startReceived() // fails them
	for c.replies.len() > 0 {
		c.replies.pop().free()
	}
	c.conn.socket.Close(func() { c.server.remove(c) })
}

// abort ends the connection. Any goroutine may call it.
func (c *serverConn) abort(cause error) {
	post(c.lane, func() {
		if c.conn != nil {
			c.conn.fail(cause)
		}
	})
}

// stopWhenIdle ends the connection after its last reply.
func (c *serverConn) stopWhenIdle() {
	switch {
	case c.conn == nil || c.conn.broken:
	case c.used > 0 || c.conn.sending:
		after(c.lane, stopInterval, c.stopWhenIdle)
	default:
		after(c.lane, stopInterval, func() { c.conn.fail(nbd.ErrStopped) }) // the reset drops what is not delivered by then
	}
}

// checkPeer keeps a node whose certificate is revoked from opening more images on its old connection.
func (c *serverConn) checkPeer() error {
	c.verifyMu.Lock()
	defer c.verifyMu.Unlock()
	if time.Since(c.verified) < verifyInterval {
		return nil
	}
	if err := c.verify(); err != nil {
		c.abort(err) // a node whose certificate has only expired connects again with the renewed certificate
		return fmt.Errorf("%w: %w", unix.ESHUTDOWN, err)
	}
	c.verified = time.Now()
	return nil
}
