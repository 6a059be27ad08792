package iscsi

import (
	"fmt"
	"log/slog"
	"time"

	"lunar/iscsi/pdu"
)

// maxLoginRequests bounds one login phase.
const maxLoginRequests = 64

// loginProgress is the PDU-level state of a login phase. loginExchange handles the keys.
type loginProgress struct {
	login    *loginExchange
	requests int
	text     pdu.Assembler
	isid     [6]byte
	tsih     uint16     // as requested by the initiator
	head     pdu.Header // of the last request
}

// endLogin handles a Login Request, RFC 7143 §11.12.
func endLogin(c *conn, _ bool) {
	h := pdu.LoginRequest{Header: &c.rx.head}
	if c.loginProgress.requests == 0 {
		c.beginLogin(h)
	}
	c.loginProgress.head = c.rx.head
	c.loginProgress.requests++
	if status := c.checkLogin(h); status != pdu.LoginSuccess {
		c.refuseLogin(status)
		return
	}
	text, err := c.loginProgress.text.Add(c.rx.dst, h.Continue())
	if err != nil {
		c.refuseLogin(pdu.LoginInitiatorError)
		return
	}
	if h.Continue() {
		c.sendLogin(loginStep{current: h.CurrentStage()}, 0)
		return
	}
	c.stepLogin(h, text)
}

func (c *conn) beginLogin(h pdu.LoginRequest) {
	o := &c.loginProgress
	o.isid, o.tsih = *h.ISID(), h.TSIH()
	o.login = newLogin(c.reactor.server, c.opts(), c.portal.group())
	o.login.remote, o.login.removed = c.remote, &c.reactor.server.removed
	c.cid = h.CID()
	c.win = commandWindow{expCmdSN: h.CmdSN(), depth: c.opts().QueueDepth}
	c.tx.statSN = h.ExpStatSN()
}

func (c *conn) checkLogin(h pdu.LoginRequest) pdu.LoginStatus {
	switch {
	case c.refused:
		return pdu.LoginOutOfResources
	case h.VersionMin() > 0:
		return pdu.LoginUnsupportedVersion
	case h.Transit() && h.Continue(), *h.ISID() != c.loginProgress.isid, h.TSIH() != c.loginProgress.tsih, h.CID() != c.cid,
		c.loginProgress.requests > maxLoginRequests:
		return pdu.LoginInvalidRequest
	}
	return pdu.LoginSuccess
}

func (c *conn) stepLogin(h pdu.LoginRequest, text []byte) {
	pairs, err := pdu.ParseText(text)
	if err != nil {
		c.refuseLogin(pdu.LoginInitiatorError)
		return
	}
	reply := c.loginProgress.login.step(loginStep{
		transit: h.Transit(), current: h.CurrentStage(), next: h.NextStage(), pairs: pairs,
	})
	switch {
	case reply.status != pdu.LoginSuccess:
		c.refuseLogin(reply.status)
	case reply.transit && reply.next == pdu.StageFull:
		c.rx.paused = true
		c.establish(reply)
	default:
		c.sendLogin(reply, c.loginProgress.tsih)
	}
}

// sendLogin answers the last request.
func (c *conn) sendLogin(reply loginStep, tsih uint16) { c.send(c.newLoginResponse(reply, tsih)) }

func (c *conn) newLoginResponse(reply loginStep, tsih uint16) *outgoingPDU {
	req := pdu.LoginRequest{Header: &c.loginProgress.head}
	f := c.newPDU(pdu.OpLoginResponse, pdu.LoginFlags(reply.transit, false, reply.current, reply.next), req.ITT())
	h := pdu.LoginResponse{Header: f.head()}
	*h.ISID() = *req.ISID()
	h.SetTSIH(tsih)
	h.SetStatus(reply.status)
	f.data, f.stat, f.noDigest = reply.text, statTake, true
	return f
}

// refuseLogin answers with a status and ends the connection.
func (c *conn) refuseLogin(status pdu.LoginStatus) {
	c.reactor.server.counters.loginFailures.Add(1)
	if missed, ok := c.reactor.warnings.allow(time.Now()); ok {
		c.opts().Log.Warn("iscsi: login refused", "remote", c.remote, "status", fmt.Sprintf("0x%04x", uint16(status)),
			"login", c.loginProgress.login, "not_logged", missed)
		c.opts().Notices.notifyRefused(c, status)
	}
	if c.loginProgress.requests == 0 {
		c.loginProgress.head = c.rx.head
	}
	req := pdu.LoginRequest{Header: &c.loginProgress.head}
	f := c.newLoginResponse(loginStep{current: req.CurrentStage(), status: status}, req.TSIH())
	f.closeAfter = true
	c.rx.paused = true
	c.send(f)
}

// establish registers the new session. An older session of the same nexus has to end first.
func (c *conn) establish(reply loginStep) {
	if c.closing {
		return
	}
	s, status := c.newSession()
	if status == pdu.LoginSuccess {
		var old *session
		if old, status = c.reactor.server.sessionTable.claim(s, c.loginProgress.tsih); old != nil {
			c.reinstate(old, reply)
			return
		}
	}
	// After the claim, so that either this check or DropForbidden sees a concurrent SetAccess.
	if status == pdu.LoginSuccess && !c.reactor.server.admits(s) {
		c.reactor.server.sessionTable.release(s)
		status = c.loginProgress.login.refuse(pdu.LoginForbidden, "the target's list changed during the login")
	}
	// Likewise for a concurrent SetAddressFilter.
	if status == pdu.LoginSuccess && !c.reactor.server.servesAt(c.local) {
		c.reactor.server.sessionTable.release(s)
		status = c.loginProgress.login.refuse(pdu.LoginUnavailable, "the network of %s does not carry iSCSI", c.local)
	}
	if status != pdu.LoginSuccess {
		c.refuseLogin(status)
		return
	}
	c.enterFullFeature(s, reply)
}

func (c *conn) newSession() (*session, pdu.LoginStatus) {
	l := c.loginProgress.login
	s := &session{
		key:       sessionKey{initiator: l.initiator, isid: c.loginProgress.isid, target: l.target, group: l.group},
		discovery: l.discovery, alias: l.neg.alias, export: l.exported, creds: l.creds, conn: c, since: time.Now(),
		headerDigest: l.neg.params.HeaderDigest, dataDigest: l.neg.params.DataDigest,
	}
	if !s.discovery && c.reactor.server.export(l.target) == nil {
		return nil, pdu.LoginTargetRemoved
	}
	if c.loginProgress.tsih == 0 {
		return s, pdu.LoginSuccess
	}
	return s, c.checkTSIH(s)
}

// checkTSIH checks a login that names an existing session. Only a reinstatement of the session's
// connection is accepted (RFC 7143 §6.3.4); a second connection is refused.
func (c *conn) checkTSIH(s *session) pdu.LoginStatus {
	old := c.reactor.server.sessionTable.get(c.loginProgress.tsih)
	switch {
	case c.replaced:
		return pdu.LoginSuccess
	case old == nil || old.key != s.key || old.discovery:
		return pdu.LoginNoSession
	case old.conn.cid != c.cid:
		return pdu.LoginTooManyConnections
	}
	return pdu.LoginSuccess
}

// reinstate ends the older session of the nexus, RFC 7143 §6.3.5, and then continues the login.
// LoginTime bounds the wait.
func (c *conn) reinstate(old *session, reply loginStep) {
	c.replaced = true
	c.opts().Notices.notifyReplaced(old, c)
	end := func() {
		old.conn.close(errReinstated)
		old.conn.whenEnded(func() { c.post(func() { c.establish(reply) }) })
	}
	if err := old.conn.reactor.lane.Post(end); err != nil {
		c.refuseLogin(pdu.LoginTargetError)
	}
}

// logTo returns the function that logs the session's start and end. It keeps discoveries out of the
// usual log, since hosts repeat them to learn of new portals.
func (x *session) logTo(log *slog.Logger) func(msg string, args ...any) {
	if x.discovery {
		return log.Debug
	}
	return log.Info
}

// enterFullFeature begins the full feature phase.
func (c *conn) enterFullFeature(s *session, reply loginStep) {
	l := c.loginProgress.login
	c.params = l.neg.finish()
	if l.declared {
		c.recvMax = c.opts().MaxRecvData
	}
	if s.export != nil {
		s.nexus = s.export.Target.NewNexus(s.key.portName(), s.key.group)
		if c.replaced {
			s.nexus.Reinstated()
		}
		if c.sameMachine {
			s.nexus.MarkLocal()
		}
		s.nexus.WhenLUNsChange(func() { c.lunsChanged.Store(true) })
		c.rx.enlarge(c.opts().ReceiveBuffer)
	}
	c.session = s
	c.lastSeen.at = time.Now()
	c.reactor.server.pending.remove(c)
	c.reactor.server.counters.logins.Add(1)
	s.logTo(c.opts().Log)("iscsi: logged in",
		"remote", c.remote, "tsih", s.tsih, "lane", c.reactor.lane.Index(), "login", l)
	c.sendLogin(reply, s.tsih)
	c.rx.headerDigest, c.rx.dataDigest = c.params.HeaderDigest, c.params.DataDigest
	c.tx.headerDigest, c.tx.dataDigest = c.params.HeaderDigest, c.params.DataDigest
	c.opcodes = &fullFeature
	c.loginProgress = loginProgress{}
	c.resume()
}
