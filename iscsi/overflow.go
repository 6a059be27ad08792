package iscsi

// A write may arrive with unsolicited data while no buffer is free and the connection has to go on
// receiving. TASK SET FULL is a last resort then, because QEMU retries only a few times before its
// guest gets an I/O error. So that data waits on the heap, and moves into the command's buffer.

// maxOverflow bounds such data on one lane. A host's share covers three connections with the default limits.
const maxOverflow = 128 << 20

// allocateOverflow gives t room for n bytes of unsolicited data, unless its host has too much.
func (c *conn) allocateOverflow(t *task, n int) bool {
	if !leavesQuarter(c.host.overflow+n, c.reactor.server.overflowLimit-c.reactor.overflowBytes-n) {
		return false
	}
	c.reactor.overflowBytes += n
	c.host.overflow += n
	t.overflow = make([]byte, n)
	return true
}

func (c *conn) freeOverflow(t *task) {
	if t.parked != nil {
		t.freeParked()
		return
	}
	c.reactor.overflowBytes -= len(t.overflow)
	c.host.overflow -= len(t.overflow)
	t.overflow = nil
}
