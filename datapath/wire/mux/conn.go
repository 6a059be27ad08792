package mux

import (
	"fmt"
	"io"
	"slices"
	"time"
)

const (
	// A connection receives minReadAhead bytes at once, unless a frame is longer. That amount doubles with each receive
	// that fills it, up to maxReadAhead.
	minReadAhead = 64 << 10
	maxReadAhead = 256 << 10
	// maxMove is the longest incomplete frame that is moved to the start of the receive buffer. A longer frame is
	// completed where it is.
	maxMove = 8 << 10
	// sendBatch is the amount from which encrypted frames are sent, while they are still in the CPU's cache.
	sendBatch = 256 << 10
	// stallLimit ends a connection whose peer reads too slowly. TCP_USER_TIMEOUT ends a stopped peer sooner.
	stallLimit = 30 * time.Second
)

// endpoint is the client's or the server's end of a connection.
type endpoint interface {
	// handle processes a frame, and calls readPayload if it needs the payload. An error ends the connection.
	handle(h *header) error
	// handled is called after the last frame of a receive.
	handled()
	// writeNext writes at most one frame, and returns false if nothing is left to do.
	writeNext(now time.Time) bool
	// failed is called once, when the connection has failed. The endpoint closes the socket.
	failed(err error)
}

// conn sends and receives frames. Only its lane uses it.
type conn struct {
	lane   lane
	socket socket
	end    endpoint
	broken bool
	plain  [headerSize]byte

	in         *recordCipher
	rx         []byte
	start      int // of the unprocessed bytes in rx
	filled     int
	readAhead  int
	head       header
	hasHead    bool   // rx continues with the payload of head
	hasPayload bool   // handle has not read that payload
	receives   uint64 // counts them

	out       *recordCipher
	tx        [1][]byte
	scheduled bool        // flush is posted
	sending   bool        // the socket has tx
	stall     *time.Timer // not nil while the socket is full

	receivedFn func(int, error)
	sentFn     func(error)
	flushFn    func()
}

// newConn starts to receive. reads and writes are the labels of the two directions.
func newConn(l lane, s socket, end endpoint, secret []byte, reads, writes string) *conn {
	c := &conn{lane: l, socket: s, end: end, in: newRecordCipher(secret, reads), out: newRecordCipher(secret, writes)}
	c.readAhead = minReadAhead
	c.receivedFn = c.received
	c.sentFn = c.sent
	c.flushFn = c.flush
	c.receive()
	return c
}

func (c *conn) fail(err error) {
	if !c.broken {
		c.broken = true
		c.end.failed(err)
	}
}

// needed returns the length of the next record.
func (c *conn) needed() int {
	switch {
	case !c.hasHead:
		return headerSize + tagSize
	case c.head.payload == 0:
		return 0
	}
	return int(c.head.payload) + tagSize
}

func (c *conn) receive() {
	if c.start > 0 && c.filled-c.start <= maxMove {
		c.filled = copy(c.rx, c.rx[c.start:c.filled])
		c.start = 0
	}
	limit := max(c.readAhead, c.start+c.needed())
	if limit > len(c.rx) {
		c.rx = slices.Grow(c.rx, limit-len(c.rx))[:limit]
	}
	c.socket.Recv(c.rx[c.filled:limit], nil, c.receivedFn)
}

func (c *conn) received(n int, err error) {
	if err == nil && n == 0 {
		err = io.EOF
	}
	c.receives++
	c.filled += n
	if c.filled >= c.readAhead {
		c.readAhead = min(2*c.readAhead, maxReadAhead)
	}
	for err == nil && !c.broken && c.filled-c.start >= c.needed() {
		err = c.nextRecord()
	}
	if err != nil {
		c.fail(err)
	}
	if !c.broken {
		c.receive()
		c.end.handled()
	}
}

func (c *conn) nextRecord() (err error) {
	length := c.needed()
	if c.hasHead {
		c.hasPayload = length > 0
		err = c.end.handle(&c.head)
		if c.hasPayload {
			c.in.advance(length - tagSize)
		}
	} else if err = c.in.open(c.plain[:], c.rx[c.start:]); err == nil {
		c.head, err = parseHeader(&c.plain)
	}
	c.start += length
	c.hasHead = !c.hasHead
	return err
}

// readPayload decrypts the payload of the frame that is being handled into p.
func (c *conn) readPayload(p []byte) error {
	if len(p) != int(c.head.payload) {
		return violation("a payload of %d bytes instead of %d", c.head.payload, len(p))
	}
	if !c.hasPayload {
		return nil
	}
	c.hasPayload = false
	return c.in.open(p, c.rx[c.start:])
}

func (c *conn) readText() (string, error) {
	p := make([]byte, c.head.payload)
	err := c.readPayload(p)
	return string(p), err
}

// write encrypts a frame. Only writeNext calls it. The payload is free afterwards.
func (c *conn) write(h *header, payload []byte) {
	h.payload = uint32(len(payload))
	h.put(&c.plain)
	c.tx[0] = c.out.seal(slices.Grow(c.tx[0], headerSize+len(payload)+2*tagSize), c.plain[:])
	if len(payload) > 0 {
		c.tx[0] = c.out.seal(c.tx[0], payload)
	}
}

// schedule has the endpoint's frames sent after the lane's current batch of completions.
func (c *conn) schedule() {
	if !c.scheduled && !c.sending {
		c.scheduled = true
		post(c.lane, c.flushFn)
	}
}

func (c *conn) flush() {
	c.scheduled = false
	for more := true; more && !c.sending && !c.broken; {
		c.tx[0] = c.tx[0][:0]
		now := time.Now()
		for more && len(c.tx[0]) < sendBatch {
			more = c.end.writeNext(now)
		}
		if len(c.tx[0]) > 0 {
			c.send()
		}
	}
}

func (c *conn) send() {
	c.sending = true
	c.socket.Send(c.tx[:], c.sentFn)
	if c.sending {
		c.stall = after(c.lane, stallLimit, func() { c.fail(fmt.Errorf("mux: the peer has not read for %v", stallLimit)) })
	}
}

func (c *conn) sent(err error) {
	c.sending = false
	if err != nil {
		c.fail(err)
	}
	if c.stall != nil {
		c.stall.Stop()
		c.stall = nil
		c.schedule()
	}
}
