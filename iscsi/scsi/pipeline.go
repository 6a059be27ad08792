package scsi

// With Command.PieceBuffers, a long READ or WRITE has several pieces at the backend. A read fetches the following
// pieces while the transport sends one, and a write asks for the next piece while the backend stores the earlier ones.
// The transport still sees one piece at a time, in order. However the command ends, it stays in the task set until
// the backend has returned all pieces, so no write outlives its status or the response to its abort.

// MaxPieceBuffers bounds Command.PieceBuffers.
const MaxPieceBuffers = 4

// MayPipeline reports, after Decode, whether the command can use PieceBuffers.
func (c *Command) MayPipeline() bool {
	return c.InPieces() && c.spec.has(pipelined) && min(c.Length, c.Expected)%blockSize == 0
}

// piecePipeline is the state of the pieces at the backend. A Command makes it once, for its first such transfer.
type piecePipeline struct {
	slots   [MaxPieceBuffers]pieceSlot // by the index in PieceBuffers
	next    int                        // the first piece that has not been submitted
	issuing bool                       // submitPieces is running, so a completion is only recorded
	err     error                      // of the first piece, in the order of the blocks, that has failed
	failed  int                        // that piece
}

// pieceSlot is the backend call that uses one of the PieceBuffers.
type pieceSlot struct {
	piece int
	busy  bool
	done  func(error)
}

func (c *Command) resetPipeline() {
	if c.pipeline == nil {
		c.pipeline = new(piecePipeline)
		for i := range c.pipeline.slots {
			slot := &c.pipeline.slots[i]
			slot.done = func(err error) { c.pieceDone(slot, err) }
		}
	}
	c.pipeline.next, c.pipeline.err = 0, nil
}

// currentPiece returns the number of the piece in Data.
func (c *Command) currentPiece() int { return c.moved / len(c.PieceBuffers[0]) }

func (c *Command) slotOf(piece int) *pieceSlot { return &c.pipeline.slots[piece%len(c.PieceBuffers)] }

// submitPieces takes the place of the backend call for the current piece. A read also submits the following pieces,
// as far as it has buffers. A write submits only the current piece, whose initiator the transport has just confirmed.
func (c *Command) submitPieces() {
	if c.moved == 0 {
		c.resetPipeline()
	}
	p, size, total := c.pipeline, len(c.PieceBuffers[0]), c.transferTotal()
	end := c.currentPiece() + 1
	if c.Direction == DataIn {
		end = c.currentPiece() + len(c.PieceBuffers)
	}
	p.issuing = true
	for ; p.next < end && p.next*size < total && p.err == nil; p.next++ {
		at, slot := p.next*size, c.slotOf(p.next)
		buf, off := c.PieceBuffers[p.next%len(c.PieceBuffers)][:min(size, total-at)], c.cdbRange().offset()+int64(at)
		slot.piece, slot.busy = p.next, true
		c.piecesAtBackend++
		if c.Direction == DataIn {
			c.submitRead(buf, off, slot.done)
		} else {
			c.backendOf(c.lu).Write(c.Lane, buf, off, c.fua(), slot.done)
		}
	}
	p.issuing = false
	c.completeIfReady()
}

// pieceDone receives the backend's completion of a piece. While the transport has the command, Continue will act on it.
func (c *Command) pieceDone(slot *pieceSlot, err error) {
	p := c.pipeline
	slot.busy = false
	c.piecesAtBackend--
	if err != nil && (p.err == nil || slot.piece < p.failed) {
		p.err, p.failed = err, slot.piece
	}
	switch {
	case p.issuing:
	case c.state == taskEnding:
		c.complete()
	case c.state == taskEnabled:
		c.completeIfReady()
	}
}

// completeIfReady completes the current piece once the backend allows that. A read delivers all pieces before the one
// that has failed. A write needs a free buffer for its next piece, and all results for its status.
func (c *Command) completeIfReady() {
	p, current := c.pipeline, c.currentPiece()
	switch {
	case c.Direction == DataIn && c.slotOf(current).busy:
	case c.Direction == DataIn && p.err != nil && p.failed == current:
		c.rejectError(p.err)
	case c.Direction == DataIn:
		readDone(c, nil)
	case p.err != nil || c.moved+c.piece == c.transferTotal():
		if c.piecesAtBackend == 0 {
			completeIO(c, p.err)
		}
	case !c.slotOf(current + 1).busy:
		c.complete()
	}
}
