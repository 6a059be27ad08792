package iscsi

import (
	"slices"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// dataOutState tracks a command's Data-Out. Offsets and lengths are bytes of the command's data.
type dataOutState struct {
	unsolicited bool   // unsolicited Data-Out is on its way, until its F bit
	received    int    // bytes of immediate and unsolicited data so far
	dataSN      uint32 // next DataSN of the unsolicited sequence
	requested   int    // end of the data that came unsolicited or was requested
	want        int    // end of the data that the command needs
	r2tSN       uint32
	bursts      []r2tBurst // outstanding R2Ts, in the order of their offsets
	counted     bool       // counted in conn.awaitingData
}

// r2tBurst is the Data-Out sequence that answers one R2T.
type r2tBurst struct {
	tag         uint32
	offset, end int    // the next offset, and the end of the requested data
	dataSN      uint32 // next DataSN
	requestedAt time.Time
}

// findBurst returns the index of the outstanding R2T with this target transfer tag, or -1.
func (g *dataOutState) findBurst(tag uint32) int {
	return slices.IndexFunc(g.bursts, func(b r2tBurst) bool { return b.tag == tag })
}

func (g *dataOutState) waiting() bool { return g.unsolicited || len(g.bursts) > 0 }
func (g *dataOutState) missing() bool { return g.requested < g.want }

// planTransfer computes the command's transfer length and buffer size.
func (t *task) planTransfer(h pdu.SCSICommand) {
	t.bufLen = 0
	switch {
	case t.cmd.Direction == scsi.DataOut && h.Write():
		t.planPieces(min(t.cmd.Length, t.edtl))
		t.out.want = t.bufLen
	case t.cmd.Direction == scsi.DataIn && h.Read():
		t.planPieces(min(t.cmd.Length, t.edtl))
	}
}

// prepareUnsolicited checks the command's immediate and unsolicited data against the negotiated
// limits (RFC 7143 §13.10, §13.11, §13.14) and gets a buffer for it. immediate is the length of the
// data in the command's own PDU.
func (c *conn) prepareUnsolicited(t *task, immediate int) {
	h := pdu.SCSICommand{Header: &c.rx.head}
	more := !h.Final()
	if immediate == 0 && !more {
		return
	}
	limit := min(c.params.FirstBurst, t.edtl)
	switch {
	case !h.Write(), immediate > 0 && !c.params.ImmediateData, more && c.params.InitialR2T:
		t.setFault(faultUnsolicited)
	case immediate > limit:
		t.setFault(faultAmount)
	case t.out.want > 0 && !c.acquireBuffer(t):
		c.awaitBuffer(t, min(limit, t.out.want))
	}
	t.out.unsolicited = more && h.Write()
	t.out.received = immediate
	t.out.requested = immediate
	c.trackDataWait(t)
	c.rx.dst = t.bufferAt(0, immediate)
}

// awaitBuffer stops receiving until t, which has up to n bytes on their way, gets a buffer. That
// would deadlock if other commands of the connection need data or a NOP-Out, so the bytes
// overflow then. t cannot wait at all for commands that hold buffers and have a later CmdSN.
func (c *conn) awaitBuffer(t *task, n int) {
	switch {
	case c.win.holdsBuffers():
		t.setFault(faultFull)
	case c.awaitingData == 0 && c.lastSeen.waiting == 0 && len(c.paused) == 0 && !c.needsMorePieces(t):
		t.queued = true
		c.starved, c.rx.paused = t, true
		c.reactor.queue.push(t)
	case !c.allocateOverflow(t, n):
		t.setFault(faultFull)
	}
}

// resumeTask continues a command that leaves the reactor's queue, or frees it if it was aborted.
func (c *conn) resumeTask(t *task) {
	starved := c.starved == t
	if starved {
		c.starved = nil
		c.rx.dst = t.bufferAt(0, c.rx.size)
	}
	if t.unconfirmed {
		t.unconfirmed, t.confirmed = false, true
		c.lastSeen.waiting--
	}
	if t.abandoned {
		c.freeTask(t)
	} else {
		t.queued = false
		c.advance(t)
	}
	if starved {
		c.resume()
	}
}

// bufferAt returns the part of the buffer for n bytes at offset, cut to the command's length.
func (t *task) bufferAt(offset, n int) []byte {
	switch {
	case t.fault != nil || offset >= t.out.want:
		return nil
	case t.buf == nil:
		return t.overflow[min(offset, len(t.overflow)):min(offset+n, len(t.overflow))]
	}
	return t.buf[offset-t.moved : min(offset+n, t.out.want)-t.moved]
}

// trackDataWait updates the count of commands that wait for Data-Out, to which StallTime applies.
func (c *conn) trackDataWait(t *task) {
	waiting := t.out.waiting()
	if waiting == t.out.counted {
		return
	}
	t.out.counted = waiting
	if waiting {
		c.awaitingData++
		c.dataAt = c.reactor.now
	} else {
		c.awaitingData--
	}
}

// solicit asks for data with as many R2Ts as are allowed at a time.
func (c *conn) solicit(t *task) {
	g := &t.out
	for g.missing() && len(g.bursts) < c.params.MaxR2T {
		c.burstTag++
		if c.burstTag == pdu.NoTag {
			c.burstTag = 0
		}
		end := min(g.requested+c.params.MaxBurst, g.want)
		b := r2tBurst{tag: c.burstTag, offset: g.requested, end: end, requestedAt: c.reactor.now}
		g.requested = end
		g.bursts = append(g.bursts, b)
		c.sendR2T(t, b)
	}
	c.trackDataWait(t)
}

func (c *conn) sendR2T(t *task, b r2tBurst) {
	f := c.newPDU(pdu.OpR2T, pdu.FlagFinal, t.itt)
	h := pdu.R2T{Header: f.head()}
	h.SetLUN(t.cmd.LUN)
	h.SetTTT(b.tag)
	h.SetR2TSN(t.out.r2tSN)
	h.SetOffset(uint32(b.offset))
	h.SetLength(uint32(b.end - b.offset))
	t.out.r2tSN++
	f.stat = statPeek
	c.send(f)
}

// beginDataOut checks a Data-Out's header against the outstanding R2Ts. Data for an unknown
// command, which may have been aborted, is silently dropped.
func beginDataOut(c *conn) {
	rx := &c.rx
	h := pdu.DataOut{Header: &rx.head}
	t := c.tasks.find(h.ITT())
	if t == nil || t.dropsData() {
		return
	}
	c.dataAt = c.reactor.now
	if h.TTT() == pdu.NoTag {
		c.placeUnsolicited(t, h)
		return
	}
	if i := t.out.findBurst(h.TTT()); i >= 0 {
		rx.task = t
		c.lastSeen.advanceTo(t.out.bursts[i].requestedAt)
		c.placeSolicited(t, &t.out.bursts[i], h)
		return
	}
	c.reject(pdu.RejectField)
}

func (c *conn) placeUnsolicited(t *task, h pdu.DataOut) {
	g, rx := &t.out, &c.rx
	if !g.unsolicited {
		t.setFault(faultUnsolicited)
		return
	}
	rx.task = t
	switch {
	case h.DataSN() != g.dataSN:
		t.setFault(faultCRC) // RFC 7143 §7.9: a hole in the sequence means that a PDU was lost
	case int(h.Offset()) != g.received, g.received+rx.size > min(c.params.FirstBurst, t.edtl):
		t.setFault(faultAmount)
	}
	g.dataSN++
	rx.dst = t.bufferAt(g.received, rx.size)
	g.received += rx.size
	g.requested = max(g.requested, min(g.received, t.edtl))
}

func (c *conn) placeSolicited(t *task, b *r2tBurst, h pdu.DataOut) {
	rx := &c.rx
	switch {
	case h.DataSN() != b.dataSN:
		t.setFault(faultCRC)
	case int(h.Offset()) != b.offset, b.offset+rx.size > b.end, h.Final() && b.offset+rx.size != b.end:
		t.setFault(faultAmount)
	}
	b.dataSN++
	rx.dst = t.bufferAt(b.offset, rx.size)
	b.offset += rx.size
}

// endDataOut closes a sequence at its F bit and advances the command.
func endDataOut(c *conn, intact bool) {
	rx := &c.rx
	t := rx.task
	switch {
	case t == nil:
		return
	case t.abandoned:
		c.freeTask(t)
		return
	case !intact:
		c.reject(pdu.RejectDataDigest)
		t.setFault(faultCRC)
	}
	if !rx.head.Final() && t.out.waiting() {
		return
	}
	if i := t.out.findBurst(rx.head.TTT()); i >= 0 {
		t.out.bursts = slices.Delete(t.out.bursts, i, i+1)
	} else {
		t.out.unsolicited = false
	}
	c.trackDataWait(t)
	c.advance(t)
}
