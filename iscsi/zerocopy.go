package iscsi

import (
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// zeroCopySize is the size of one connection's Pages in bytes: 16 reads of 128 KiB in flight, as
// many that await their acknowledgement, and room for larger ones.
const zeroCopySize = 8 << 20

// zeroCopyPages is a connection's memory for large reads, which is sent without a copy. The network
// refers to it until the initiator has read it, which the initiator reports by ExpStatSN. The
// memory is private to the session and unmapped with it, so an initiator that acknowledges too
// early can only get data of its own later reads in place of earlier ones. An initiator that does
// not acknowledge, or reads more than fits, is sent copies.
type zeroCopyPages struct {
	pages       Pages // nil while nothing is mapped
	unavailable bool  // the socket provides no Pages
	inUse       int   // buffers that commands hold
	sent        []sentBuffer
	lastUse     time.Time
}

// sentBuffer is a zero-copy buffer that awaits acknowledgement. They are kept in StatSN order.
type sentBuffer struct {
	buf    []byte
	statSN uint32 // of its command's response
}

// getZeroCopyBuffer returns a buffer from the connection's pages, or nil if t is not a large read
// or no pages are available.
func (c *conn) getZeroCopyBuffer(t *task) []byte {
	z, minLen := &c.zeroCopy, c.opts().LendMin
	if t.cmd.Direction != scsi.DataIn || t.bufLen < minLen || c.params.MaxRecvData < minLen || !c.openPages() {
		return nil
	}
	z.lastUse = c.reactor.now
	buf := z.pages.Get(t.bufLen)
	if buf != nil {
		z.inUse++
		t.zeroCopy = true
	}
	return buf
}

func (c *conn) openPages() bool {
	z, s := &c.zeroCopy, c.reactor.server
	if z.pages != nil || z.unavailable || c.closing {
		return z.pages != nil
	}
	if s.zeroCopyBytes.Add(zeroCopySize) > int64(s.opts.LendBytes) {
		s.zeroCopyBytes.Add(-zeroCopySize)
		return false
	}
	pages, err := c.sock.Pages(zeroCopySize)
	if err != nil {
		s.opts.Log.Debug("iscsi: reads are sent as copies", "remote", c.remote, "error", err)
		s.zeroCopyBytes.Add(-zeroCopySize)
		z.unavailable = true
		return false
	}
	z.pages = pages
	return true
}

// putZeroCopyBuffer releases a command's buffer: at once if none of it was sent, otherwise when the
// initiator has acknowledged it.
func (c *conn) putZeroCopyBuffer(t *task) {
	z := &c.zeroCopy
	z.inUse--
	if t.dataSent {
		z.sent = append(z.sent, sentBuffer{t.buf, t.statSN})
	} else {
		z.pages.Put(t.buf)
	}
}

// reclaimAcknowledged frees the buffers that the initiator has read. An initiator may acknowledge a
// response when it has seen only the header of the last Data-In. A buffer is therefore freed when
// the response after its own is acknowledged (RFC 7143 §4.2.2.2: the stream is in order).
func (c *conn) reclaimAcknowledged(exp uint32) {
	z := &c.zeroCopy
	// ignore an acknowledgement of an unsent StatSN
	if len(z.sent) == 0 || pdu.Before(c.tx.statSN, exp) {
		return
	}
	n := 0
	for n < len(z.sent) && pdu.Before(z.sent[n].statSN+1, exp) {
		z.pages.Put(z.sent[n].buf)
		n++
	}
	z.sent = z.sent[:copy(z.sent, z.sent[n:])]
	if n > 0 {
		c.reactor.released = true
		c.wakeHost() // reads that have no share of the pool wait for these pages
	}
}

// closeIdlePages releases the pages of a connection that had no large read for IdleTime.
func (c *conn) closeIdlePages(now time.Time) {
	if z := &c.zeroCopy; z.pages != nil && z.inUse == 0 && now.Sub(z.lastUse) > c.opts().IdleTime {
		c.closePages()
	}
}

// closePages unmaps the connection's pages. Data still in transit stays intact.
func (c *conn) closePages() {
	z := &c.zeroCopy
	if z.pages == nil {
		return
	}
	if err := z.pages.Close(); err != nil {
		c.opts().Log.Warn("iscsi: pages not unmapped", "remote", c.remote, "error", err)
	}
	c.reactor.server.zeroCopyBytes.Add(-zeroCopySize)
	z.pages, z.sent = nil, z.sent[:0]
}
