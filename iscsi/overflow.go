package iscsi

// A write may arrive with unsolicited data while no buffer is free and the connection has to go on
// receiving. TASK SET FULL is a last resort then, because QEMU retries only a few times before its
// guest gets an I/O error. So that data waits on the heap, and moves into the command's buffer.

// baseOverflow is the room for such data that one host has on a lane. It covers two connections with the default
// limits. dividePool adds as much as the host's share keeps it from taking from the pool.
const baseOverflow = 64 << 20

// allocateOverflow gives t room for n bytes of unsolicited data, unless its host has too much.
func (c *conn) allocateOverflow(t *task, n int) bool {
	r := c.reactor
	limit := min(r.server.overflowLimit, r.server.heapLimit-r.holds.parkedBytes)
	if !leavesQuarter(c.host.overflow+n, limit-r.overflowBytes-n) {
		return false
	}
	r.overflowBytes += n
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
