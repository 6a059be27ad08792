package iscsi

import (
	"container/list"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/iscsi/pdu"
)

// These errors are logged as the reason why a connection ended.
var (
	errPeerClosed   = errors.New("iscsi: closed by the initiator")
	errHeaderDigest = errors.New("iscsi: header digest error")
	errProtocol     = errors.New("iscsi: protocol error")
	errLoginTime    = errors.New("iscsi: login took too long")
	errPingTimeout  = errors.New("iscsi: no answer to a NOP-In")
	errNoData       = errors.New("iscsi: the initiator did not send the requested data")
	errStalled      = errors.New("iscsi: the initiator is not reading responses")
	errReinstated   = errors.New("iscsi: the initiator logged in again")
	errDropped      = errors.New("iscsi: disconnected on request")
	errEvicted      = errors.New("iscsi: closed before login to make room for newer connections")
	errShutdown     = errors.New("iscsi: disconnected at shutdown")
	errDrained      = errors.New("iscsi: drained")
	errLoggedOut    = errors.New("iscsi: logged out")
	errTargetReset  = errors.New("iscsi: target cold reset")
)

// conn is one TCP connection. Its fields belong to its lane's thread unless marked otherwise.
type conn struct {
	reactor      *laneReactor
	portal       *portalListener
	remote       string       // constant
	source       netip.Prefix // constant
	local        net.Addr     // constant
	sameMachine  bool         // as the initiator; constant
	counters     connCounters // atomic
	sock         Socket
	host         *hostShare
	pendingEntry *list.Element // guarded by pendingLogins.mu
	evicted      atomic.Bool   // evicted from pendingLogins

	rx            pduReceiver
	tx            pduSender
	opcodes       *[64]*opcodeHandler // loginPhase, then fullFeature
	loginProgress loginProgress
	params        sessionParams
	session       *session // nil before the full feature phase
	cid           uint16
	reactorIndex  int // position in reactor.conns
	recvMax       int // the MaxRecvDataSegmentLength declared to the initiator
	win           commandWindow
	tasks         taskTable
	text          textExchange
	zeroCopy      zeroCopyPages
	lastSeen      lastSeen
	paused        []pausedTask // oldest first
	holds         connHolds
	order         connOrder
	timing        connTiming

	bufferBytes   int // total size of the command buffers in use
	pooledBytes   int // what those from the pool cost
	running       int // commands in the device server
	awaitingPiece int // running writes that wait for their next piece

	delayedRefusals int    // commands whose response is delayed
	commandsAtTick  uint64 // counters.commands at the last tick

	awaitingData int    // commands that wait for Data-Out
	managing     int    // task management functions under way
	nopTag       uint32 // target transfer tag of the last NOP-In
	burstTag     uint32 // target transfer tag of the last R2T
	starved      *task  // the receiver is paused until this task has a buffer

	started        time.Time
	receivedAt     time.Time   // when bytes last arrived
	dataAt         time.Time   // when Data-Out last arrived or was requested
	logoutDeadline time.Time   // set once the initiator was asked to log out
	loggedOut      atomic.Bool // the initiator has logged out; it may close before the response is sent

	lunsChanged atomic.Bool // a change of the LUNs has yet to be announced

	refused     bool // over the limit: the login fails with "out of resources"
	replaced    bool // an older session of the nexus was ended for this one
	pingPending bool // a NOP-In is unanswered
	draining    bool // running commands finish; nothing more is received
	closing     bool
	socketDone  bool // the socket is closed
	finished    bool // the socket is closed and no command is in the device server
	onEnd       []func()
}

// opcodeHandler is one opcode's part of the connection's state machine.
type opcodeHandler struct {
	// begin is called with the header and sets rx.dst, the destination of the data segment. If
	// begin is nil, the data goes to the control buffer.
	begin func(c *conn)
	// end is called with the whole PDU; intact is false on a data digest error. If end is nil, the
	// PDU goes to run in CmdSN order.
	end func(c *conn, intact bool)
	// run does the work of a PDU that is not a SCSI command. h and data are valid until it returns.
	run func(c *conn, h *pdu.Header, data []byte)
}

// fullFeature is the opcode table of the full feature phase.
var fullFeature [64]*opcodeHandler

// loginPhase is the opcode table of the login phase.
var loginPhase [64]*opcodeHandler

func init() {
	loginPhase[pdu.OpLoginRequest] = &opcodeHandler{end: endLogin}
	fullFeature = [64]*opcodeHandler{
		pdu.OpNopOut:        {run: runNopOut},
		pdu.OpSCSICommand:   {begin: beginCommand, end: endCommand},
		pdu.OpTaskRequest:   {run: runTaskRequest},
		pdu.OpTextRequest:   {run: runText},
		pdu.OpDataOut:       {begin: beginDataOut, end: endDataOut},
		pdu.OpLogoutRequest: {run: runLogout},
		pdu.OpSNACK:         {end: endSNACK},
	}
}

func newConn(r *laneReactor, p *portalListener, remote, local net.Addr) *conn {
	c := &conn{reactor: r, portal: p, remote: remote.String(), source: sourcePrefix(remote), local: local}
	c.sameMachine = onOneMachine(remote, local)
	c.rx.buf = make([]byte, loginBuffer)
	c.rx.done, c.rx.direct = c.received, c.receivedDirect
	c.tx.done = c.sent
	c.opcodes = &loginPhase
	c.recvMax = pdu.DefaultMaxData
	c.params = defaultParams()
	return c
}

func (c *conn) opts() *Options { return &c.reactor.server.opts }

// open takes ownership of fd and starts receiving. It runs on the lane.
func (c *conn) open(fd int) {
	s := c.reactor.server
	sock, err := c.reactor.lane.Attach(fd)
	if err != nil {
		s.opts.Log.Warn("iscsi: connection not attached", "remote", c.remote, "error", err)
		_ = unix.Close(fd)
		c.leaveServer()
		return
	}
	s.counters.connections.Add(1)
	if c.refused {
		s.counters.refused.Add(1)
	}
	c.sock = sock
	c.started = time.Now()
	c.receivedAt = c.started
	c.reactor.addConn(c)
	if c.evicted.Load() {
		c.close(errEvicted)
		return
	}
	c.receive()
}

// evict closes a connection that pendingLogins has evicted. Any goroutine may call it.
func (c *conn) evict() {
	c.evicted.Store(true)
	c.post(func() {
		if c.sock != nil && c.session == nil { // otherwise open closes it, or it has logged in
			c.close(errEvicted)
		}
	})
}

// post runs fn on the connection's lane. It ignores the error: a closed lane has no connections.
func (c *conn) post(fn func()) { _ = c.reactor.lane.Post(fn) }

// dispatch finds the opcode's handler and lets it place the data segment.
func (c *conn) dispatch() bool {
	rx := &c.rx
	rx.handler = c.opcodes[rx.head.Opcode()]
	c.reclaimAcknowledged(rx.head.ExpStatSN())
	c.lastSeen.recordAck(rx.head.ExpStatSN(), c.tx.statSN)
	switch {
	case rx.size > c.recvMax:
		c.rejectAndClose(pdu.RejectProtocol)
		return false
	case rx.handler == nil && c.session == nil:
		c.refuseLogin(pdu.LoginInvalidRequest)
		return false
	case rx.handler == nil:
		rx.handler = &unsupportedHandler
	case rx.handler.begin != nil:
		rx.handler.begin(c)
	default:
		rx.useControlBuffer()
	}
	if rx.stage = stageData; rx.size == 0 {
		c.completePDU(true)
	}
	return true
}

func (c *conn) completePDU(intact bool) {
	h := c.rx.handler
	c.rx.stage = stageHeader
	if h.end != nil {
		h.end(c, intact)
		return
	}
	c.endControl(intact)
}

// endControl delivers a PDU other than a SCSI command: at once if it is immediate, else in CmdSN
// order.
func (c *conn) endControl(intact bool) {
	h := &c.rx.head
	switch {
	case !intact && !h.Immediate():
		c.rejectAndClose(pdu.RejectDataDigest) // later requests would wait for its CmdSN forever
	case !intact:
		c.reject(pdu.RejectDataDigest)
	case h.Immediate():
		c.rx.handler.run(c, h, c.rx.dst)
	default:
		c.deliverInOrder(h, nil)
	}
}

var unsupportedHandler = opcodeHandler{end: func(c *conn, _ bool) { c.reject(pdu.RejectNotSupported) }}

func endSNACK(c *conn, _ bool) { c.reject(pdu.RejectSNACK) }

// close closes the socket. The session ends once the device server has completed its commands.
func (c *conn) close(reason error) {
	if c.closing {
		return
	}
	c.closing = true
	c.logEnd(reason)
	c.opts().Notices.notifyEnded(c, reason)
	c.sock.Close(c.socketClosed)
}

// logEnd logs the end of a session, or at debug level that of a connection that never logged in.
func (c *conn) logEnd(reason error) {
	if c.session == nil {
		c.opts().Log.Debug("iscsi: connection ended", "remote", c.remote, "reason", reason)
		return
	}
	k := &c.session.key
	c.session.logTo(c.opts().Log)("iscsi: session ended",
		"remote", c.remote, "reason", reason,
		"initiator", k.initiator, "target", k.target, "tsih", c.session.tsih)
}

// socketClosed frees the memory that a send or receive could use while the socket was open.
func (c *conn) socketClosed() {
	c.socketDone = true
	c.dropUnsent()
	c.win.early = nil // the task table frees their tasks
	c.dropUnstartedTasks()
	if c.running > 0 { // long commands end at their next step
		c.session.export.Target.AbortNexus(c.session.nexus, c.reactor.lane.Index(), func() {})
	}
	c.finish()
}

// finish ends the session once the socket is closed and no command is in the device server.
func (c *conn) finish() {
	if !c.socketDone || c.running > 0 || c.finished {
		return
	}
	c.finished = true
	c.closePages()
	c.endTiming()
	if c.session != nil {
		c.endSession()
	}
	c.reactor.removeConn(c)
	c.leaveServer()
	for _, fn := range c.onEnd {
		fn()
	}
}

func (c *conn) endSession() {
	s := c.reactor.server
	if c.session.nexus != nil {
		c.session.nexus.Close()
	}
	s.counters.commands.Add(c.counters.commands.Load())
	s.counters.bytesIn.Add(c.counters.bytesIn.Load())
	s.counters.bytesOut.Add(c.counters.bytesOut.Load())
	s.sessionTable.release(c.session)
}

func (c *conn) leaveServer() {
	c.reactor.server.pending.remove(c)
	c.reactor.load.Add(-1)
	c.reactor.server.openConns.Add(-1)
}

// whenEnded calls fn on the lane once the connection and its session are gone.
func (c *conn) whenEnded(fn func()) {
	if c.finished {
		fn()
		return
	}
	c.onEnd = append(c.onEnd, fn)
}
