package nbd

import "io"

// receive handles replies until the connection fails, and then fails the remaining calls.
func (c *clientConn) receive() {
	defer close(c.ended)
	var err error
	for err == nil {
		err = c.readReply()
	}
	c.fail(err)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range c.calls {
		k.done <- c.err
	}
}

// readReply reads a simple reply, or one chunk of a structured reply.
func (c *clientConn) readReply() error {
	var head [structuredSize]byte
	if _, err := io.ReadFull(c.in, head[:simpleSize]); err != nil {
		return err
	}
	c.mu.Lock()
	k := c.calls[be.Uint64(head[8:])]
	c.mu.Unlock()
	switch magic := be.Uint32(head[:]); {
	case k == nil:
		return violation("an answer to a request that was not made: %x", head[:simpleSize])
	case magic == magicSimple && k.command != cmdRead:
		k.err = Errno(be.Uint32(head[4:])).err("")
		return c.finish(k)
	case magic != magicStructured:
		return violation("an answer to command %d begins with %#x", k.command, magic)
	}
	if _, err := io.ReadFull(c.in, head[simpleSize:]); err != nil {
		return err
	}
	h := parseChunk(head[4:])
	if err := c.readChunk(k, h); err != nil || h.flags&chunkDone == 0 {
		return err
	}
	return c.finish(k)
}

// finish delivers the result of a call that has had its last reply.
func (c *clientConn) finish(k *pendingCall) error {
	if k.command == cmdRead && k.err == nil && !k.filled && k.length > 0 {
		return violation("a read of %d bytes was answered without data", k.length)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.calls, k.cookie)
	k.done <- k.err
	return nil
}

// maxMessage bounds an error chunk: its fields and a message.
const maxMessage = 14 + maxString

// readChunk reads the payload of a chunk. Data goes straight into the caller's buffer.
func (c *clientConn) readChunk(k *pendingCall, h chunkHeader) error {
	switch {
	case h.kind == chunkNone && h.length == 0 && h.flags&chunkDone != 0:
		return nil
	case h.kind&chunkErrorBit != 0 && h.length <= maxMessage:
		p, err := readN(c.in, int(h.length))
		if err != nil {
			return err
		}
		errno, message, err := parseError(p)
		k.err = errno.err(message)
		return err
	case h.kind != chunkData || k.command != cmdRead || k.filled || h.length != 8+k.length:
		return violation("a chunk of kind %d with %d bytes does not fit its request", h.kind, h.length)
	}
	off, err := readN(c.in, 8)
	if err != nil {
		return err
	}
	if be.Uint64(off) != k.off {
		return violation("data at %d for a read at %d", be.Uint64(off), k.off)
	}
	k.filled = true
	_, err = io.ReadFull(c.in, k.buf)
	return err
}
