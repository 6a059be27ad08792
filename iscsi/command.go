package iscsi

import (
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// task is one SCSI command from its PDU to its response. Tasks belong to a lane and are reused.
type task struct {
	cmd  scsi.Command
	conn *conn
	next *task // links the tasks of a taskQueue or taskPool

	itt, cmdSN    uint32
	edtl          int
	buf           []byte          // from Buffers, or the connection's Pages
	pieceBuffers  [][]byte        // all buffers of a long transfer; buf is that of the current piece
	overflow      []byte          // unsolicited data, until there is a buf
	parked        *[]byte         // the memory of overflow, if park has set that
	bufLen        int             // bytes of buf that the command uses
	total         int             // bytes to transfer; if more than bufLen, in pieces through buf
	moved         int             // bytes in the completed pieces
	betweenPieces bool            // the device server waits for the next piece
	dataSN        uint32          // of the next Data-In
	ordered       bool            // delivered in CmdSN order
	inWindow      bool            // occupies a slot in the command window
	admitted      bool            // need not wait for a Throttle, or has done so
	running       bool            // in the device server
	queued        bool            // in the reactor's queue
	unconfirmed   bool            // queued until the initiator proves to be alive
	confirmed     bool            // the initiator has proved to be alive
	cancelled     bool            // aborted before it was delivered
	zeroCopy      bool            // buf comes from the Pages
	borrowed      bool            // buf counts against the server's spare, not against a share
	dataSent      bool            // some of buf was sent
	statSN        uint32          // of the response, once that is sent
	mark          uint32          // identifies the command to the Clock
	abandoned     bool            // aborted; the receiver or the reactor frees it
	fault         *transportFault // replaces the command's own result

	refusedAt time.Time // zero unless the response is delayed: see refusal.go
	starvedAt time.Time // since when it waits for the empty pool; otherwise zero

	hold  taskHold
	order taskOrder
	out   dataOutState
	sense [2 + 252]byte // SenseLength and sense data in wire format
}

// transportFault is a command result that comes from the transport, not the device server.
type transportFault struct {
	status scsi.Status
	sense  []byte
}

// fixedSense returns ABORTED COMMAND in fixed format, SPC-4 §4.5.3.
func fixedSense(asc, ascq byte) []byte {
	s := make([]byte, 18)
	s[0], s[2], s[7], s[12], s[13] = 0x70, 0x0b, 10, asc, ascq
	return s
}

// The conditions of RFC 7143 §11.4.7.2.
var (
	// UNEXPECTED UNSOLICITED DATA
	faultUnsolicited = &transportFault{scsi.CheckCondition, fixedSense(0x0c, 0x0c)}
	// NOT ENOUGH UNSOLICITED DATA
	faultAmount = &transportFault{scsi.CheckCondition, fixedSense(0x0c, 0x0d)}
	// PROTOCOL SERVICE CRC ERROR
	faultCRC         = &transportFault{scsi.CheckCondition, fixedSense(0x47, 0x05)}
	faultAborted     = &transportFault{scsi.TaskAborted, nil}
	faultFull        = &transportFault{scsi.TaskSetFull, nil}
	faultUnconfirmed = &transportFault{scsi.Busy, nil}
)

// setFault records f unless the task already has a fault.
func (t *task) setFault(f *transportFault) {
	if t.fault == nil {
		t.fault = f
	}
}

// taskPool is one lane's free list of tasks.
type taskPool struct{ free *task }

func (p *taskPool) get() *task {
	t := p.free
	if t == nil {
		t = new(task)
		t.cmd.Done, t.cmd.More, t.cmd.Stale, t.cmd.Confirm = t.executed, t.nextPiece, t.stale, t.confirm
		return t
	}
	p.free, t.next = t.next, nil
	return t
}

func (p *taskPool) put(t *task) {
	t.conn, t.buf, t.fault, t.cmd.Nexus, t.cmd.Data = nil, nil, nil, nil, nil
	t.ordered, t.inWindow, t.running, t.queued, t.cancelled, t.abandoned = false, false, false, false, false, false
	t.zeroCopy, t.dataSent, t.unconfirmed, t.confirmed, t.admitted = false, false, false, false, false
	t.total, t.moved, t.betweenPieces, t.dataSN = 0, 0, false, 0
	t.starvedAt = time.Time{}
	p.free, t.next = t, p.free
}

// taskQueue is a list of tasks that wait for a buffer, or for proof that their initiator is alive.
type taskQueue struct{ first, last *task }

func (q *taskQueue) push(t *task) {
	if q.first == nil {
		q.first = t
	} else {
		q.last.next = t
	}
	q.last = t
	t.next = nil
}

// prepend moves the tasks of other to the front of q.
func (q *taskQueue) prepend(other *taskQueue) {
	if other.first == nil {
		return
	}
	if q.first == nil {
		q.last = other.last
	}
	other.last.next = q.first
	q.first = other.takeAll()
}

func (q *taskQueue) takeAll() *task {
	t := q.first
	q.first, q.last = nil, nil
	return t
}

// taskBuckets is a power of two.
const taskBuckets = 64

// taskTable finds a connection's tasks by initiator task tag, from the command's PDU until its
// status is queued.
type taskTable struct {
	buckets [taskBuckets][]*task
	count   int
}

func (tt *taskTable) find(itt uint32) *task {
	for _, t := range tt.buckets[itt%taskBuckets] {
		if t.itt == itt {
			return t
		}
	}
	return nil
}

func (tt *taskTable) add(t *task) {
	b := &tt.buckets[t.itt%taskBuckets]
	*b = append(*b, t)
	tt.count++
}

func (tt *taskTable) remove(t *task) {
	b := tt.buckets[t.itt%taskBuckets]
	for i, x := range b {
		if x == t {
			last := len(b) - 1
			b[i], b[last] = b[last], nil
			tt.buckets[t.itt%taskBuckets] = b[:last]
			tt.count--
			return
		}
	}
}

// each calls fn for every task; fn may remove it.
func (tt *taskTable) each(fn func(*task)) {
	for i := range tt.buckets {
		for j := len(tt.buckets[i]) - 1; j >= 0; j-- {
			fn(tt.buckets[i][j])
		}
	}
}

// beginCommand checks a SCSI Command's header and prepares a buffer for its immediate data. It
// leaves rx.task nil if the command is rejected or ignored.
func beginCommand(c *conn) {
	rx := &c.rx
	h := pdu.SCSICommand{Header: &rx.head}
	if reason := c.rejectReason(h); reason != 0 {
		c.reject(reason)
		return
	}
	if !h.Immediate() && c.win.position(h.CmdSN()) == positionInvalid {
		return
	}
	t := c.newTask(h)
	c.holds.noteLUN(t.cmd.LUN)
	c.session.export.Target.Decode(&t.cmd)
	t.planTransfer(h)
	c.beginTiming(t)
	rx.task = t
	c.tasks.add(t)
	c.prepareUnsolicited(t, rx.size)
}

// rejectReason returns the reason to reject a command, or 0 if there is none.
func (c *conn) rejectReason(h pdu.SCSICommand) pdu.RejectReason {
	switch {
	case c.session.discovery:
		return pdu.RejectNotSupported
	case h.ITT() == pdu.NoTag:
		return pdu.RejectField
	case c.tasks.find(h.ITT()) != nil:
		return pdu.RejectTaskInUse
	case h.Immediate() && c.tasks.count-c.holds.outside >= 2*c.win.depth:
		return pdu.RejectImmediate
	case !validAHS(c.rx.ahs):
		return pdu.RejectProtocol
	}
	return 0
}

func validAHS(b []byte) bool {
	for len(b) > 0 {
		_, rest, err := pdu.NextAHS(b)
		if err != nil {
			return false
		}
		b = rest
	}
	return true
}

func (c *conn) newTask(h pdu.SCSICommand) *task {
	t := c.reactor.tasks.get()
	t.conn, t.itt, t.cmdSN = c, h.ITT(), h.CmdSN()
	t.edtl = int(h.EDTL())
	t.out = dataOutState{bursts: t.out.bursts[:0]}
	cmd := &t.cmd
	copy(cmd.CDB[:], h.CDB())
	cmd.LUN, cmd.Nexus, cmd.Lane = h.LUN(), c.session.nexus, c.reactor.lane.Index()
	cmd.Tag, cmd.Attr, cmd.Expected = t.itt, scsi.TaskAttribute(h.Attr()), t.edtl
	return t
}

// endCommand delivers a fully received command: at once if it is immediate, else in CmdSN order.
func endCommand(c *conn, intact bool) {
	t := c.rx.task
	switch {
	case t == nil:
	case c.rx.head.Immediate():
		c.checkDataDigest(t, intact)
		c.startTask(t)
	default:
		c.checkDataDigest(t, intact)
		c.deliverInOrder(&c.rx.head, t)
	}
}

// checkDataDigest rejects damaged immediate data. The command's CmdSN still counts, so that later
// commands proceed, and its response makes the initiator retry it (RFC 7143 §7.8).
func (c *conn) checkDataDigest(t *task, intact bool) {
	if !intact {
		c.reject(pdu.RejectDataDigest)
		t.setFault(faultCRC)
	}
}

// startTask starts a command that is immediate or next in CmdSN order.
func (c *conn) startTask(t *task) {
	t.ordered = true
	c.counters.inFlight.Add(1)
	if t.cancelled {
		c.dropTask(t)
		return
	}
	c.enterOrder(t)
	c.advance(t)
}

// advance takes a command to its next step, unless it has to wait.
func (c *conn) advance(t *task) {
	switch {
	case !t.ordered || t.queued || t.abandoned || t.out.unsolicited:
	case t.fault == nil && !t.admitted && c.holdBack(t):
	case t.fault == nil && t.order.ahead > 0 && c.awaitOlder(t):
	case t.fault == nil && t.bufLen > 0 && !c.acquireBuffer(t):
		t.queued = true
		c.reactor.queue.push(t)
	case t.fault == nil && t.out.missing():
		c.solicit(t)
	case len(t.out.bursts) > 0:
	case t.fault != nil && t.betweenPieces:
		t.cmd.Abandon()
	case t.fault != nil:
		c.respond(t)
	case !c.mayExecute(t):
		c.awaitConfirmation(t)
	default:
		c.execute(t)
	}
}

// requeue has the reactor continue t before the batch ends.
func (c *conn) requeue(t *task) {
	t.queued, c.reactor.released = true, true
	c.reactor.queue.push(t)
}

// acquireBuffer gives the command a buffer. It returns false if none is available now.
func (c *conn) acquireBuffer(t *task) bool {
	return t.buf != nil || c.acquirePages(t) || c.claimAccount(t) && c.takeFromPool(t)
}

// takeFromPool gives t a buffer on the account that claimAccount has chosen. It returns false if the pool is empty.
func (c *conn) takeFromPool(t *task) bool {
	if t.buf = c.getPooled(t.bufLen, t.borrowed); t.buf == nil {
		return false
	}
	copy(t.buf, t.overflow)
	c.freeOverflow(t)
	return true
}

// acquirePages gives a large read a zero-copy buffer, which needs no share of the pool.
func (c *conn) acquirePages(t *task) bool {
	if t.bufLen != t.total || c.overOwnLimit(t) {
		return false
	}
	if t.buf = c.getZeroCopyBuffer(t); t.buf == nil {
		return false
	}
	c.bufferBytes += t.bufLen
	return true
}

func (c *conn) overOwnLimit(t *task) bool {
	return c.bufferBytes > 0 && c.bufferBytes+t.bufLen > c.opts().ConnectionBytes
}

func (c *conn) execute(t *task) {
	t.cmd.Data = nil
	if t.bufLen > 0 {
		t.cmd.Data = t.buf[:t.pieceLen()]
	}
	clock := c.reactor.clock
	clock.Start(t.mark)
	if t.betweenPieces {
		c.stopWaiting(t)
		t.cmd.Continue()
	} else {
		c.leaveOrder(t)
		if t.total > t.bufLen {
			c.addPieceBuffers(t)
		}
		t.running = true
		c.running++
		c.session.export.Target.Execute(&t.cmd)
	}
	clock.Left()
}

// executed implements scsi.Command.Done.
func (t *task) executed(cmd *scsi.Command) {
	c := t.conn
	c.reactor.clock.Executed(t.mark, uint8(cmd.Status))
	t.running = false
	c.running--
	c.counters.commands.Add(1)
	c.forgetPaused(t)
	waited := t.betweenPieces
	c.stopWaiting(t)
	switch {
	case c.closing:
		c.dropTask(t)
		c.finish()
	case cmd.Silent():
		c.dropSilently(t)
	case waited:
		c.respondAborted(t) // the receiver may still refer to t
	case !c.delayRefusal(t):
		c.respond(t)
	}
}

// dropTask ends a command without a response.
func (c *conn) dropTask(t *task) {
	c.unregisterTask(t)
	if t.inWindow {
		c.win.used--
		t.inWindow = false
	}
	if c.rx.task == t && c.rx.stage != stageHeader || t.queued {
		t.abandoned = true // the receiver or the reactor still refers to t
		if t.unconfirmed {
			c.returnBuffer(t) // the connection may end before the reactor sees it
		}
		return
	}
	c.freeTask(t)
}

// dropSilently ends a command when no other response is due.
func (c *conn) dropSilently(t *task) {
	c.dropTask(t)
	c.announceIfOpened()
}

// unregisterTask removes a command from the task table and from the connection's counters.
func (c *conn) unregisterTask(t *task) {
	c.tasks.remove(t)
	c.leaveOrder(t)
	if t.hold.queue != nil {
		c.unhold(t)
	}
	if t.refusalDelayed() {
		t.refusedAt = time.Time{}
		c.delayedRefusals--
	}
	if t.ordered {
		c.counters.inFlight.Add(-1)
		t.ordered = false
	}
	if t.out.counted {
		t.out.counted = false
		c.awaitingData--
	}
}

// freeTask returns the task and its buffer to their pools.
func (c *conn) freeTask(t *task) {
	c.reactor.clock.End(t.mark)
	t.mark = 0
	c.returnBuffer(t)
	c.freeOverflow(t)
	c.endOutside(t)
	c.reactor.tasks.put(t)
}

func (c *conn) returnBuffer(t *task) {
	if t.buf == nil {
		return
	}
	c.returnPieceBuffers(t)
	c.reactor.released = true
	if t.zeroCopy {
		c.bufferBytes -= t.bufLen
		c.putZeroCopyBuffer(t)
	} else {
		c.putPooled(t.buf, t.borrowed)
	}
	t.buf = nil
	c.wakeHost()
}

// dropUnstartedTasks frees the commands of a closed connection that are not in the device server.
func (c *conn) dropUnstartedTasks() {
	if t := c.rx.task; t != nil && c.rx.stage != stageHeader && t.abandoned && !t.queued {
		c.freeTask(t) // only the receiver still referred to t
	}
	c.rx.stage, c.rx.task = stageHeader, nil
	c.tasks.each(func(t *task) {
		if !t.running {
			c.dropTask(t)
		}
	})
}
