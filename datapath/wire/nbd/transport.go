package nbd

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"time"
)

// readAhead is the size of the read buffer, which holds many requests or replies of 4 KiB.
const readAhead = 128 << 10

// bufferedConn is a connection after its handshake. Reads are buffered, and one goroutine writes at
// a time.
type bufferedConn struct {
	net.Conn // TCP or TLS
	r        *bufio.Reader
	records  *recordBuffer // under TLS, nil in the clear
	stage    []byte
	vector   net.Buffers
}

// keepAlive detects a dead peer on an idle connection, and userTimeout while data is being sent.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 3}

const userTimeout = 4 * time.Second

func newBufferedConn(conn net.Conn, records *recordBuffer) *bufferedConn {
	c := &bufferedConn{Conn: conn, records: records, r: bufio.NewReaderSize(conn, readAhead)}
	if records != nil {
		c.stage = make([]byte, 0, stageSize)
	}
	return c
}

// stageSize is the amount that is encrypted at once. Staging small pieces fills the TLS records.
const stageSize = 64 << 10

// send writes all pieces, in one system call if possible. It modifies the slice.
func (c *bufferedConn) send(pieces [][]byte) error {
	if c.records == nil {
		c.vector = pieces
		_, err := c.vector.WriteTo(c.Conn)
		return err
	}
	if err := c.encrypt(pieces); err != nil {
		return err
	}
	return c.records.flush()
}

// encrypt adds the pieces to the record buffer, which writes to the socket only when it is full.
func (c *bufferedConn) encrypt(pieces [][]byte) error {
	c.records.corked = true
	defer func() { c.records.corked = false }()
	c.stage = c.stage[:0]
	for _, p := range pieces {
		for len(p) > 0 {
			n := min(len(p), stageSize-len(c.stage))
			c.stage, p = append(c.stage, p[:n]...), p[n:]
			if len(c.stage) < stageSize {
				continue
			}
			if _, err := c.Write(c.stage); err != nil {
				return err
			}
			c.stage = c.stage[:0]
		}
	}
	if len(c.stage) == 0 {
		return nil
	}
	_, err := c.Write(c.stage)
	return err
}

// recordBuffer buffers the connection beneath crypto/tls, which would otherwise make a system call
// per record. While corked is set, writes accumulate until flush.
type recordBuffer struct {
	net.Conn
	r      *bufio.Reader
	out    []byte
	corked bool
}

const coalesceSize = 256 << 10

func newRecordBuffer(c net.Conn) *recordBuffer {
	return &recordBuffer{Conn: c, r: bufio.NewReaderSize(c, readAhead)}
}

// Read reads through the buffer.
func (c *recordBuffer) Read(p []byte) (int, error) { return c.r.Read(p) }

// Write writes p, or buffers it while corked.
func (c *recordBuffer) Write(p []byte) (int, error) {
	if !c.corked {
		return c.Conn.Write(p)
	}
	if len(c.out)+len(p) > coalesceSize {
		if err := c.flush(); err != nil {
			return 0, err
		}
	}
	c.out = append(c.out, p...)
	return len(p), nil
}

func (c *recordBuffer) flush() error {
	if len(c.out) == 0 {
		return nil
	}
	_, err := c.Conn.Write(c.out)
	c.out = c.out[:0]
	return err
}

// forThroughput returns a copy of config that uses full-size records from the start.
func forThroughput(config *tls.Config) *tls.Config {
	c := config.Clone()
	c.DynamicRecordSizingDisabled = true
	return c
}

// readN reads exactly n bytes.
func readN(r io.Reader, n int) ([]byte, error) {
	b := make([]byte, n)
	_, err := io.ReadFull(r, b)
	return b, err
}
