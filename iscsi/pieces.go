package iscsi

import "lunar/iscsi/scsi"

// A transfer that is longer than a buffer moves in pieces, and stays in the device server throughout. One buffer
// suffices: a read then sends each piece before it reads the next, and a write stores each piece before R2Ts request
// the next. With further buffers the pieces use them in turn, so that the disk and the network work at the same time.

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

// addPieceBuffers gives a long transfer the further buffers that are to be had without waiting or borrowing. They
// leave half of the connection's limit to its other commands.
func (c *conn) addPieceBuffers(t *task) {
	if !t.cmd.MayPipeline() {
		return
	}
	all := t.pieceBuffers[:0]
	all = append(all, t.buf)
	for len(all) < scsi.MaxPieceBuffers && len(all)*t.bufLen < t.total {
		if c.bufferBytes+t.bufLen > c.opts().ConnectionBytes/2 || !c.withinShare(t.bufLen) {
			break
		}
		buf := c.getPooled(t.bufLen, false)
		if buf == nil {
			break
		}
		all = append(all, buf)
	}
	if t.pieceBuffers = all; len(all) > 1 {
		t.cmd.PieceBuffers = all
	}
}

// returnPieceBuffers leaves t with its first buffer.
func (c *conn) returnPieceBuffers(t *task) {
	if len(t.pieceBuffers) == 0 {
		return
	}
	t.buf = t.pieceBuffers[0]
	for _, buf := range t.pieceBuffers[1:] {
		c.putPooled(buf, false)
	}
	clear(t.pieceBuffers)
	t.pieceBuffers = t.pieceBuffers[:0]
}

// beginNextPiece moves on to the next piece and its buffer.
func (t *task) beginNextPiece() {
	t.moved += t.bufLen
	if n := len(t.pieceBuffers); n > 0 {
		t.buf = t.pieceBuffers[t.moved/t.bufLen%n]
	}
}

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
		t.beginNextPiece()
		t.out.want = t.moved + t.pieceLen()
		c.advance(t)
	default:
		c.sendData(t, t.bufLen, false)
		c.tx.last.piece = t
		t.beginNextPiece()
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
