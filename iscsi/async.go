package iscsi

import (
	"time"

	"lunar/iscsi/pdu"
)

// requestLogout asks the initiator to log out, RFC 7143 §11.9.1, and sets the deadline after which
// the connection is drained. It is idempotent.
func (c *conn) requestLogout() {
	if !c.logoutDeadline.IsZero() || c.closing {
		return
	}
	c.logoutDeadline = time.Now().Add(c.opts().LogoutTime)
	if c.session == nil {
		c.close(errShutdown)
		return
	}
	c.sendAsync(pdu.AsyncLogout, 0, 0, uint16(min(c.opts().LogoutTime/time.Second+1, 3600)))
}

func (c *conn) sendAsync(event pdu.AsyncEvent, p1, p2, p3 uint16) {
	f := c.newPDU(pdu.OpAsync, pdu.FlagFinal, pdu.NoTag)
	f.head().SetTTT(pdu.NoTag)
	pdu.Async{Header: f.head()}.SetEvent(event, p1, p2, p3)
	f.stat = statTake
	c.send(f)
}

// senseLUNsChanged is SenseLength followed by the unit attention REPORTED LUNS DATA HAS CHANGED.
var senseLUNsChanged = append([]byte{0, 18}, 0x70, 0, 6, 0, 0, 0, 0, 10, 0, 0, 0, 0, 0x3f, 0x0e, 0, 0, 0, 0)

// announceLUNs sends an Asynchronous Message if the set of LUNs has changed. Linux rescans on that
// message, but not on a unit attention. Changes within one tick share a message.
func (c *conn) announceLUNs() {
	if c.session == nil || c.closing || c.draining || !c.lunsChanged.Swap(false) {
		return
	}
	if c.session.nexus.HasReusedLUN() {
		return // Linux would rescan, and its old device would reach the new unit
	}
	f := c.newPDU(pdu.OpAsync, pdu.FlagFinal, pdu.NoTag)
	f.head().SetTTT(pdu.NoTag)
	pdu.Async{Header: f.head()}.SetEvent(pdu.AsyncSCSI, 0, 0, 0)
	f.data, f.stat = senseLUNsChanged, statTake
	c.send(f)
}

// drain ends the connection as soon as the commands in the device server are answered.
func (c *conn) drain() {
	c.draining = true
	c.sendAsync(pdu.AsyncDropConnection, 0, 0, 0)
}

// tick enforces the connection's time limits.
func (c *conn) tick(now time.Time) {
	c.closeIdlePages(now)
	c.announceLUNs()
	c.resumePaused() // an acknowledged response is a proof too
	c.expirePaused(now)
	c.sendDueRefusals(now)
	o := c.opts()
	silent := now.Sub(c.receivedAt)
	switch {
	case c.closing:
	case c.session == nil && now.Sub(c.started) > o.LoginTime:
		c.close(errLoginTime)
	case c.session == nil:
	case c.tx.inFlight && now.Sub(c.tx.since) > o.StallTime:
		c.close(errStalled)
	case c.awaitingData > 0 && now.Sub(c.dataAt) > o.StallTime:
		c.close(errNoData)
	case c.pingPending && silent > o.IdleTime+o.StallTime:
		c.close(errPingTimeout)
	case c.lastSeen.waiting > 0 && now.Sub(c.lastSeen.waitingSince) > pingReplyLimit:
		c.failUnconfirmed()
	case !c.pingPending && silent > o.IdleTime:
		c.sendPing()
	case !c.logoutDeadline.IsZero() && !c.draining && now.After(c.logoutDeadline):
		c.drain()
	}
}
