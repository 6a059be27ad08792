package scsi

// readCommands are READ and PRE-FETCH (SBC-3 §5.10 to §5.18). For DPO and FUA, see CachedReader.
// RDPROTECT is refused: there is no protection information.
var readCommands = []commandSpec{
	{
		opcode: 0x08, action: noServiceAction, name: "READ(6)",
		usage: []byte{0x08, 0x1F, 0xFF, 0xFF, 0xFF, 0x00},
		dir:   DataIn, length: blocks6, class: classRead, flags: piecewise | pipelined, run: read,
	},
	{
		opcode: 0x28, action: noServiceAction, name: "READ(10)",
		usage: []byte{0x28, 0x1A, 0xFF, 0xFF, 0xFF, 0xFF, 0x1F, 0xFF, 0xFF, 0x00},
		dir:   DataIn, length: blocks10, class: classRead, flags: piecewise | pipelined, run: read,
	},
	{
		opcode: 0xA8, action: noServiceAction, name: "READ(12)",
		usage: []byte{0xA8, 0x1A, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x1F, 0x00},
		dir:   DataIn, length: blocks12, class: classRead, flags: piecewise | pipelined, run: read,
	},
	{
		opcode: 0x88, action: noServiceAction, name: "READ(16)",
		usage: []byte{
			0x88, 0x1A, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF,
			0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x1F, 0x00,
		},
		dir: DataIn, length: blocks16, class: classRead, flags: piecewise | pipelined, run: read,
	},
	{
		opcode: 0x34, action: noServiceAction, name: "PRE-FETCH(10)",
		usage: []byte{0x34, 0x02, 0xFF, 0xFF, 0xFF, 0xFF, 0x1F, 0xFF, 0xFF, 0x00},
		class: classRead, run: prefetch,
	},
	{
		opcode: 0x90, action: noServiceAction, name: "PRE-FETCH(16)",
		usage: []byte{
			0x90, 0x02, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF,
			0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x1F, 0x00,
		},
		class: classRead, run: prefetch,
	},
}

// read handles READ with one backend call into the transport's buffer. An initiator that expects
// less than the CDB says gets the leading bytes; a partial block needs a pool buffer.
func read(c *Command) {
	r, ok := c.checkMedia()
	if !ok {
		return
	}
	whole := len(c.Data) &^ (blockSize - 1)
	switch {
	case len(c.Data) == 0:
		c.good()
	case whole != len(c.Data):
		readPart(c, r)
	case len(c.PieceBuffers) > 0:
		c.submitPieces()
	default:
		c.onIODone = readDone
		c.submitRead(c.Data, r.offset(), c.ioDone)
	}
}

// submitRead passes all or part of a READ to the backend.
func (c *Command) submitRead(p []byte, off int64, done func(error)) {
	backend := c.backendOf(c.lu)
	if c.lu.cached == nil || c.hasCacheBit(bitFUA) {
		backend.Read(c.Lane, p, off, done)
		return
	}
	c.lu.cached.ReadCached(c.Lane, p, off, !c.hasCacheBit(bitDPO), done)
}

func readDone(c *Command, err error) {
	if err != nil {
		c.rejectError(err)
		return
	}
	c.Count = len(c.Data)
	c.complete()
}

// readPart reads whole blocks into a pool buffer and copies the leading bytes to Data.
func readPart(c *Command, r blockRange) {
	n := (len(c.Data) + blockSize - 1) &^ (blockSize - 1)
	buf := c.getBuffer(0, n)
	if buf == nil {
		c.rejectStatus(Busy)
		return
	}
	c.onIODone = readPartDone
	c.submitRead(buf, r.offset(), c.ioDone)
}

func readPartDone(c *Command, err error) {
	if err == nil {
		copy(c.Data, c.buffers[0])
	}
	readDone(c, err)
}

// prefetch checks the range and returns GOOD. CONDITION MET would claim that the blocks are cached,
// and nothing is read ahead.
func prefetch(c *Command) {
	r := c.cdbRange()
	if c.checkRange(r) {
		c.good()
	}
}
