package iscsi

import (
	"sync/atomic"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// maxManaging bounds the task management functions that one connection has under way.
const maxManaging = 64

// managementRequest is one task management function under way.
type managementRequest struct {
	conn   *conn
	head   pdu.Header
	notify bool // other initiators get a unit attention for their cleared commands
}

func (m *managementRequest) request() pdu.TaskRequest { return pdu.TaskRequest{Header: &m.head} }

// taskFunctions maps the functions of RFC 7143 §11.5.1 to their handlers. This package aborts the
// commands that wait for data; scsi.Target aborts those in the device server. The response is sent
// once the function has taken effect, §4.2.3.3.
var taskFunctions = map[pdu.TaskFunction]func(*managementRequest){
	pdu.AbortTask:    (*managementRequest).abortTask,
	pdu.AbortTaskSet: (*managementRequest).abortTaskSet,
	// NormACA is 0
	pdu.ClearACA:        func(m *managementRequest) { m.respond(pdu.TaskNotSupported) },
	pdu.ClearTaskSet:    (*managementRequest).clearTaskSet,
	pdu.LUNReset:        (*managementRequest).resetLUN,
	pdu.TargetWarmReset: (*managementRequest).resetTarget,
	pdu.TargetColdReset: (*managementRequest).resetCold,
	// error recovery level 0
	pdu.TaskReassign: func(m *managementRequest) { m.respond(pdu.TaskNoReassign) },
}

func runTaskRequest(c *conn, h *pdu.Header, _ []byte) {
	if c.session.discovery {
		c.rejectPDU(h, pdu.RejectNotSupported)
		return
	}
	if c.managing >= maxManaging {
		c.rejectPDU(h, pdu.RejectImmediate)
		return
	}
	c.managing++
	m := &managementRequest{conn: c, head: *h}
	if run := taskFunctions[m.request().Function()]; run != nil {
		run(m)
		return
	}
	m.respond(pdu.TaskRejected)
}

func (m *managementRequest) target() *scsi.Target { return m.conn.session.export.Target }

func (m *managementRequest) respond(r pdu.TaskResult) { m.conn.send(m.response(r)) }

// response ends the function and returns its response PDU.
func (m *managementRequest) response(r pdu.TaskResult) *outgoingPDU {
	c := m.conn
	c.managing--
	f := c.newPDU(pdu.OpTaskResponse, pdu.FlagFinal, m.head.ITT())
	pdu.TaskResponse{Header: f.head()}.SetResult(r)
	f.stat = statTake
	return f
}

func (m *managementRequest) done(r scsi.ManagementResponse) { m.respond(pdu.TaskResult(r)) }

func (m *managementRequest) abortTask() {
	c, req := m.conn, m.request()
	t := c.tasks.find(req.RefTag())
	switch {
	case t == nil || t.cmd.LUN != m.head.LUN():
		m.abortAbsent()
	case t.running:
		m.target().AbortTask(c.session.nexus, c.reactor.lane.Index(), m.head.LUN(), t.itt, m.done)
	case !t.ordered:
		t.cancelled = true // startTask drops it
		m.respond(pdu.TaskComplete)
	default:
		c.dropTask(t)
		m.respond(pdu.TaskComplete)
	}
}

// abortAbsent handles ABORT TASK for an unknown task. If the task may still arrive, its CmdSN
// counts as received, RFC 7143 §11.6.1.
func (m *managementRequest) abortAbsent() {
	c, sn := m.conn, m.request().RefCmdSN()
	if !pdu.InWindow(sn, c.win.expCmdSN, c.win.maxCmdSN()) || !pdu.Before(sn, m.head.CmdSN()) {
		m.respond(pdu.TaskNoTask)
		return
	}
	m.respond(pdu.TaskComplete)
	c.skipCmdSN(sn)
}

func (m *managementRequest) abortTaskSet() {
	c := m.conn
	c.dropTasks(m.sameLUN)
	m.target().AbortTaskSet(c.session.nexus, c.reactor.lane.Index(), m.head.LUN(), m.done)
}

func (m *managementRequest) clearTaskSet() {
	m.notify = true
	m.dropInAllSessions(m.sameLUN, func() {
		m.target().ClearTaskSet(m.conn.session.nexus, m.conn.reactor.lane.Index(), m.head.LUN(), m.done)
	})
}

func (m *managementRequest) resetLUN() {
	m.dropInAllSessions(m.sameLUN, func() {
		m.target().LUNReset(m.conn.session.nexus, m.conn.reactor.lane.Index(), m.head.LUN(), m.done)
	})
}

func (m *managementRequest) resetTarget() {
	m.dropInAllSessions(anyTask, func() {
		m.target().TargetReset(m.conn.session.nexus, m.conn.reactor.lane.Index(), m.done)
	})
}

// resetCold ends all connections to the target after the reset, §11.5.1.
func (m *managementRequest) resetCold() {
	m.dropInAllSessions(anyTask, func() {
		m.target().TargetReset(m.conn.session.nexus, m.conn.reactor.lane.Index(), m.closeAllSessions)
	})
}

func (m *managementRequest) closeAllSessions(r scsi.ManagementResponse) {
	own := m.conn
	for _, s := range own.reactor.server.sessionTable.list(own.session.key.target) {
		if s.conn != own {
			s.conn.post(func() { s.conn.close(errTargetReset) })
		}
	}
	f := m.response(pdu.TaskResult(r))
	f.closeAfter = true
	own.rx.paused = true
	own.send(f)
}

func anyTask(*task) bool { return true }

func (m *managementRequest) sameLUN(t *task) bool { return t.cmd.LUN == m.head.LUN() }

// dropInAllSessions ends, in every session of the target, the matching commands that are not yet in
// the device server. Afterwards it calls then on the connection's lane.
func (m *managementRequest) dropInAllSessions(match func(*task) bool, then func()) {
	own := m.conn
	all := own.reactor.server.sessionTable.list(own.session.key.target)
	left := new(atomic.Int32)
	left.Store(int32(len(all)) + 1)
	step := func() {
		if left.Add(-1) == 0 {
			own.post(then)
		}
	}
	for _, s := range all {
		drop := func() { s.conn.dropTasks(match) }
		if s.conn != own {
			drop = func() { s.conn.clearTasks(match, m.notify) }
		}
		if err := s.conn.reactor.lane.Post(func() { drop(); step() }); err != nil {
			step()
		}
	}
	step()
}

// dropTasks ends the matching commands that wait for data, a buffer or their turn. It need not wait
// for their remaining Data-Out, which finds no task and is dropped.
func (c *conn) dropTasks(match func(*task) bool) {
	c.eachWaitingTask(match, c.dropTask)
}

// clearTasks works like dropTasks for a request of another initiator. This connection's initiator
// learns of it by TASK ABORTED or by a unit attention.
func (c *conn) clearTasks(match func(*task) bool, notify bool) {
	c.eachWaitingTask(match, func(t *task) { c.clearTask(t, notify) })
}

func (c *conn) clearTask(t *task, notify bool) {
	target := c.session.export.Target
	if target.TaskAbortedStatus(t.cmd.LUN) {
		c.respondAborted(t)
		return
	}
	if notify {
		target.CommandsCleared(c.session.nexus, t.cmd.LUN)
	}
	c.dropSilently(t)
}

func (c *conn) eachWaitingTask(match func(*task) bool, end func(*task)) {
	if c.socketDone {
		return
	}
	c.tasks.each(func(t *task) {
		if t.ordered && !t.running && match(t) {
			end(t)
		}
	})
}

// respondAborted ends t with TASK ABORTED, as soon as neither the receiver nor the reactor uses it.
func (c *conn) respondAborted(t *task) {
	t.setFault(faultAborted)
	t.out.unsolicited, t.out.bursts = false, t.out.bursts[:0]
	c.trackDataWait(t)
	if c.rx.task != t || c.rx.stage == stageHeader {
		c.advance(t)
	}
}
