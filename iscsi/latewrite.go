package iscsi

import (
	"time"

	"lunar/iscsi/pdu"
)

// A PDU carries no timestamp, and TCP keeps delivering data on a connection that the initiator has
// abandoned. By then the initiator may have rewritten the same blocks over another path. A
// modifying command is therefore executed only if the initiator is known to have used the
// connection within Options.ConfirmTime. An acknowledged response or solicited Data-Out proves
// that; after a silence the target sends a NOP-In and waits for the reply.

// lastSeen tracks the latest time at which the initiator provably used the connection.
type lastSeen struct {
	at           time.Time // PDUs received from now on were sent after this time
	statSN       uint32    // of the response sent at statAt
	statAt       time.Time // zero if no acknowledgement is awaited
	pingAt       time.Time // when nopTag was sent
	waiting      int       // commands that wait for newer proof
	waitingSince time.Time // when the first of them began to wait
	openAt       time.Time // when the socket was last found open
	openIn       uint64    // the batch of openAt
}

// recordResponse records that the response with StatSN stat is being sent. now may be slightly old,
// which errs on the safe side.
func (s *lastSeen) recordResponse(stat uint32, now time.Time) {
	if s.statAt.IsZero() {
		s.statSN, s.statAt = stat, now
	}
}

// recordAck processes a PDU's ExpStatSN. next is the first StatSN not yet sent.
func (s *lastSeen) recordAck(exp, next uint32) {
	if !s.statAt.IsZero() && pdu.Before(s.statSN, exp) && !pdu.Before(next, exp) {
		s.advanceTo(s.statAt)
		s.statAt = time.Time{}
	}
}

func (s *lastSeen) advanceTo(at time.Time) {
	if at.After(s.at) {
		s.at = at
	}
}

// mayExecute reports whether t may be executed now. Commands behind one that waits for confirmation
// wait too, which keeps their order.
func (c *conn) mayExecute(t *task) bool {
	switch {
	case t.confirmed:
		return true
	case c.lastSeen.waiting > 0:
		return false
	}
	return !t.cmd.Changes() || c.seenRecently()
}

// stale implements scsi.Command.Stale.
func (t *task) stale() bool { return !t.conn.seenRecently() }

// seenRecently reads the clock itself, since the process may have stalled within the batch.
func (c *conn) seenRecently() bool {
	now := time.Now()
	age := now.Sub(c.lastSeen.at)
	return age < c.opts().ConfirmTime && (age < hangupAge || c.stillOpen(now))
}

// stillOpen reports whether the peer has not closed the connection. One look at the socket serves
// the rest of its batch, but for less than hangupAge.
func (c *conn) stillOpen(now time.Time) bool {
	if s := &c.lastSeen; c.closing || s.openIn != c.reactor.batch || now.Sub(s.openAt) >= hangupAge {
		if c.hungUp() {
			return false
		}
		s.openAt, s.openIn = now, c.reactor.batch
	}
	return true
}

// hangupAge is the age from which a command may have sat in the socket, followed by the peer's
// close, while this process was stalled. Younger commands skip the system call that checks this.
const hangupAge = 20 * time.Millisecond

// HangupSocket is a Socket that can detect the peer's close while unread bytes remain.
type HangupSocket interface {
	Socket
	// HungUp reports whether the peer has closed or reset the connection. Not called after Close.
	HungUp() bool
}

func (c *conn) hungUp() bool {
	s, ok := c.sock.(HangupSocket)
	return ok && (c.closing || s.HungUp())
}

// closeIfHungUp checks for the peer's close on a connection that is paused for a buffer and so
// would not receive it.
func (c *conn) closeIfHungUp() {
	if c.starved != nil && c.hungUp() {
		c.close(errPeerClosed)
	}
}

// awaitConfirmation queues t in the reactor until the initiator proves to be alive.
func (c *conn) awaitConfirmation(t *task) {
	if c.lastSeen.waiting == 0 {
		c.sendPing()
		c.lastSeen.waitingSince = c.lastSeen.pingAt
	}
	c.lastSeen.waiting++
	t.unconfirmed, t.queued = true, true
	c.reactor.queue.push(t)
}

// recordPingReply handles the reply to one of the target's NOP-Ins.
func (c *conn) recordPingReply(tag uint32) {
	if tag != c.nopTag {
		return
	}
	c.lastSeen.advanceTo(c.lastSeen.pingAt)
	c.resumePaused()
	if len(c.paused) > 0 && tag == c.nopTag && !c.closing { // the reply took too long to be a proof
		c.sendPing()
	}
}

// pingReplyLimit bounds the wait for confirmation. The iPXE and UEFI initiators never reply.
const pingReplyLimit = time.Second

// failUnconfirmed ends the commands that await confirmation with BUSY. A live initiator retries
// them, and the retry acknowledges the BUSY response, which is the missing proof.
func (c *conn) failUnconfirmed() {
	c.tasks.each(func(t *task) {
		if t.unconfirmed {
			t.setFault(faultUnconfirmed)
		}
	})
}
