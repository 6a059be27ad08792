package scsi

// A long transfer can pass through one buffer in pieces, so that it needs no more memory than a short
// one. The device server runs the command's handler once per piece, on that part of the range.

// InPieces reports, after Decode, whether Data may be shorter than the whole transfer. Each piece
// but the last is a multiple of 512 bytes.
func (c *Command) InPieces() bool { return c.More != nil && c.spec != nil && c.spec.has(piecewise) }

// transferTotal returns the bytes that the transport moves for the whole command. It is 0 if Data
// is empty, as when the initiator expects no transfer in the command's direction.
func (c *Command) transferTotal() int {
	if c.InPieces() && c.piece > 0 {
		return min(c.Length, c.Expected)
	}
	return len(c.Data)
}

// awaitPiece hands a finished piece to the transport. It returns false if no piece follows.
func (c *Command) awaitPiece() bool {
	if c.aborted || c.Status != Good || !c.InPieces() || c.moved+c.piece >= c.transferTotal() {
		return false
	}
	c.moved += c.piece
	c.state = taskWaiting
	c.More(c)
	return true
}

// Continue processes the next piece in Data. The transport calls it after More.
func (c *Command) Continue() {
	c.state = taskEnabled
	if c.aborted {
		c.complete()
		return
	}
	c.beginPiece()
	c.spec.run(c)
}

func (c *Command) beginPiece() {
	c.piece = len(c.Data)
	c.onIODone, c.step, c.stepping, c.stepped, c.stepErr = nil, nil, false, false, nil
	c.offset, c.left, c.cursor, c.retries, c.chunk, c.Count = 0, 0, 0, 0, 0, 0
}

// Abandon aborts the command after More, in place of Continue. Done is called before it returns,
// or else when the backend has returned the pieces in PieceBuffers.
func (c *Command) Abandon() {
	c.aborted = true
	c.complete()
}

// remainingRange returns the part of a command's range that is not done yet.
func (c *Command) remainingRange(r blockRange) blockRange {
	done := uint64(c.moved / blockSize)
	return blockRange{r.lba + done, r.count - done}
}
