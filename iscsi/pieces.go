package iscsi

import "lunar/iscsi/scsi"

// A transfer that is longer than a buffer passes through one buffer in pieces. A read sends each
// piece before it reads the next; a write stores each piece before R2Ts request the next. The
// command stays in the device server throughout.

// planPieces sets the transfer length and the buffer size. Unsolicited data fits the first piece.
func (t *task) planPieces(total int) {
	t.total, t.bufLen = total, total
	if t.cmd.InPieces() {
		c := t.conn
		t.bufLen = min(total, max(c.reactor.server.pieceSize, (c.params.FirstBurst+511)&^511))
	}
}

// pieceLen returns the length of the current piece.
func (t *task) pieceLen() int { return min(t.bufLen, t.total-t.moved) }

// nextPiece implements scsi.Command.More.
func (t *task) nextPiece(*scsi.Command) {
	c := t.conn
	t.betweenPieces, t.confirmed = true, t.cmd.Direction == scsi.DataIn
	if t.cmd.Direction == scsi.DataOut {
		c.awaitingPiece++
	}
	switch {
	case c.closing:
		t.cmd.Abandon()
	case t.cmd.Direction == scsi.DataOut:
		t.moved += t.bufLen
		t.out.want = t.moved + t.pieceLen()
		c.advance(t)
	default:
		c.sendData(t, t.bufLen, false)
		c.tx.last.piece = t
		t.moved += t.bufLen
	}
}

// stopWaiting clears betweenPieces when the device server continues or ends the command.
func (c *conn) stopWaiting(t *task) {
	if t.betweenPieces && t.cmd.Direction == scsi.DataOut {
		c.awaitingPiece--
	}
	t.betweenPieces = false
}

// dropsData reports whether the command has been started and accepts no Data-Out now.
func (t *task) dropsData() bool {
	return t.refusalDelayed() || t.running && !(t.betweenPieces && t.cmd.Direction == scsi.DataOut)
}

// needsMorePieces reports whether a write other than t is going to ask for another piece.
func (c *conn) needsMorePieces(t *task) (found bool) {
	c.tasks.each(func(other *task) {
		found = found || other != t && other.cmd.Direction == scsi.DataOut && other.moved+other.bufLen < other.total
	})
	return found
}
