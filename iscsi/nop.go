package iscsi

import (
	"time"

	"lunar/iscsi/pdu"
)

// runNopOut answers a ping, RFC 7143 §11.18, or records the reply to one of the target's.
func runNopOut(c *conn, h *pdu.Header, data []byte) {
	if h.ITT() == pdu.NoTag {
		c.recordPingReply(h.TTT())
		return
	}
	f := c.newPDU(pdu.OpNopIn, pdu.FlagFinal, h.ITT())
	f.head().SetLUN(h.LUN())
	f.head().SetTTT(pdu.NoTag)
	f.data = append([]byte(nil), data[:min(len(data), c.params.MaxRecvData)]...)
	f.stat = statTake
	c.send(f)
}

// sendPing sends a NOP-In that the initiator must answer.
func (c *conn) sendPing() {
	c.pingPending = true
	c.lastSeen.pingAt = time.Now()
	c.nopTag++
	if c.nopTag == pdu.NoTag {
		c.nopTag = 0
	}
	c.sendNopIn(c.nopTag)
}

// announceIfOpened sends the new MaxCmdSN if the initiator believes the window closed. It is for slots that open
// without a response to carry that number, RFC 7143 §4.2.2.1.
func (c *conn) announceIfOpened() {
	if c.win.openedUnannounced() {
		c.win.announced = c.win.maxCmdSN()
		c.sendNopIn(pdu.NoTag)
	}
}

func (c *conn) sendNopIn(tag uint32) {
	f := c.newPDU(pdu.OpNopIn, pdu.FlagFinal, pdu.NoTag)
	f.head().SetTTT(tag)
	f.stat = statPeek
	c.send(f)
}
