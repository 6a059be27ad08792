package iscsi

import (
	"time"

	"lunar/iscsi/pdu"
)

// statSNUse says how a PDU treats the status sequence, RFC 7143 §4.2.2.2.
type statSNUse uint8

const (
	statNone statSNUse = iota // the field is reserved
	statPeek                  // carries the next number without consuming it
	statTake                  // consumes a number
)

// outgoingPDU is a PDU queued for sending. Sequence numbers, window and digests are filled in only
// when it is handed to the socket, so that they are current.
type outgoingPDU struct {
	wire        [pdu.HeaderLen + pdu.DigestLen]byte // the header and its digest, as one vector
	data        []byte
	tail        [3 + pdu.DigestLen]byte
	stat        statSNUse
	opensWindow bool  // frees its command's slot in the window
	noDigest    bool  // precedes the full feature phase, where digests begin
	closeAfter  bool  // the connection closes once it is sent
	task        *task // freed once the PDU is sent
	piece       *task // continues once the PDU is sent
	next        *outgoingPDU
}

func (f *outgoingPDU) head() *pdu.Header { return (*pdu.Header)(f.wire[:]) }

// pduPool is one lane's free list of outgoing PDUs.
type pduPool struct{ free *outgoingPDU }

func (p *pduPool) get() *outgoingPDU {
	f := p.free
	if f == nil {
		return new(outgoingPDU)
	}
	p.free, f.next = f.next, nil
	return f
}

func (p *pduPool) put(f *outgoingPDU) {
	f.data, f.task, f.piece, f.stat, f.opensWindow, f.noDigest, f.closeAfter = nil, nil, nil, statNone, false, false, false
	p.free, f.next = f, p.free
}

// pduSender combines the PDUs of a batch into one Send.
type pduSender struct {
	first, last *outgoingPDU
	queued      int
	sending     []*outgoingPDU
	bufs        [][]byte
	inFlight    bool
	dirty       bool // on the reactor's list
	since       time.Time
	done        func(error)
	statSN      uint32

	headerDigest, dataDigest bool
}

// newPDU returns an empty PDU with initiator task tag itt, to be passed to send.
func (c *conn) newPDU(op pdu.Opcode, flags byte, itt uint32) *outgoingPDU {
	f := c.reactor.pdus.get()
	f.head().Reset(op, flags)
	f.head().SetITT(itt)
	return f
}

// send queues f. The caller must not use f afterwards: a closing connection frees it at once.
func (c *conn) send(f *outgoingPDU) {
	tx := &c.tx
	if c.closing {
		c.recycle(f)
		return
	}
	if tx.last == nil {
		tx.first = f
	} else {
		tx.last.next = f
	}
	tx.last = f
	tx.queued++
	c.scheduleFlush()
}

// scheduleFlush arranges for flush to be called at the end of the batch.
func (c *conn) scheduleFlush() {
	if !c.tx.dirty {
		c.tx.dirty = true
		c.reactor.dirty = append(c.reactor.dirty, c)
	}
}

// vectorsPerPDU is the most vectors that one PDU needs: header, data, padding with digest.
const vectorsPerPDU = 3

func (c *conn) flush() {
	tx := &c.tx
	if tx.inFlight || c.closing {
		return
	}
	if tx.first == nil {
		c.closeIfDrained()
		return
	}
	tx.bufs, tx.sending = tx.bufs[:0], tx.sending[:0]
	for last := false; tx.first != nil && !last && len(tx.bufs)+vectorsPerPDU <= MaxSendBuffers; {
		f := tx.first
		last = f.closeAfter
		tx.first, f.next = f.next, nil
		tx.queued--
		c.setSequenceNumbers(f)
		tx.bufs = c.appendVectors(tx.bufs, f)
		tx.sending = append(tx.sending, f)
	}
	if tx.first == nil {
		tx.last = nil
	}
	tx.inFlight, tx.since = true, c.reactor.now
	c.sock.Send(tx.bufs, tx.done)
}

func (c *conn) setSequenceNumbers(f *outgoingPDU) {
	switch f.stat {
	case statTake:
		f.head().SetStatSN(c.tx.statSN)
		if f.task != nil {
			f.task.statSN = c.tx.statSN
		}
		c.lastSeen.recordResponse(c.tx.statSN, c.reactor.now)
		c.tx.statSN++
	case statPeek:
		f.head().SetStatSN(c.tx.statSN)
	}
	if f.opensWindow {
		c.win.used--
	}
	c.win.announced = c.win.maxCmdSN()
	f.head().SetWindow(c.win.expCmdSN, c.win.announced)
	f.head().SetDataLen(len(f.data))
}

func (c *conn) appendVectors(bufs [][]byte, f *outgoingPDU) [][]byte {
	if c.tx.headerDigest && !f.noDigest {
		pdu.PutDigest(f.wire[pdu.HeaderLen:], pdu.Digest(f.wire[:pdu.HeaderLen]))
		bufs = append(bufs, f.wire[:])
	} else {
		bufs = append(bufs, f.wire[:pdu.HeaderLen])
	}
	if len(f.data) == 0 {
		return bufs
	}
	bufs = append(bufs, f.data)
	n := pdu.Pad(len(f.data))
	clear(f.tail[:n])
	if c.tx.dataDigest && !f.noDigest {
		pdu.PutDigest(f.tail[n:], pdu.DigestUpdate(pdu.Digest(f.data), f.tail[:n]))
		n += pdu.DigestLen
	}
	if n > 0 {
		bufs = append(bufs, f.tail[:n])
	}
	return bufs
}

func (c *conn) sent(err error) {
	tx := &c.tx
	tx.inFlight = false
	last := false
	if err == nil {
		c.reactor.clock.Sent()
	}
	for i, f := range tx.sending {
		last = last || f.closeAfter
		c.recycle(f)
		tx.sending[i] = nil
	}
	c.reactor.clock.Resumed()
	tx.sending = tx.sending[:0]
	clear(tx.bufs)
	switch {
	case err != nil:
		c.close(err)
	case last:
		c.close(errLoggedOut)
	default:
		c.scheduleFlush()
		c.consume()
	}
}

func (c *conn) recycle(f *outgoingPDU) {
	if f.task != nil {
		c.freeTask(f.task)
	}
	if f.piece != nil {
		c.requeue(f.piece)
	}
	c.reactor.pdus.put(f)
}

func (c *conn) dropUnsent() {
	for f := c.tx.first; f != nil; f = c.tx.first {
		c.tx.first = f.next
		c.recycle(f)
	}
	for _, f := range c.tx.sending {
		c.recycle(f)
	}
	c.tx.last, c.tx.sending, c.tx.queued = nil, nil, 0
}

// congested reports whether so many PDUs are unsent that receiving has to stop.
func (c *conn) congested() bool { return c.tx.queued > 4*MaxSendBuffers }

// closeIfDrained closes a draining connection once its last response is sent.
func (c *conn) closeIfDrained() {
	if c.draining && c.running == c.awaitingPiece { // the remaining writes will get no more data
		c.close(errDrained)
	}
}
