package iscsi

import (
	"math/bits"
	"sync"
	"time"
)

// The data that came with a held write is parked on the heap, so that its buffer serves others. A
// lane that has no room for more releases commands early, and narrows their windows until the rest fits.

const (
	// maxParked bounds the parked data of one lane.
	maxParked = 128 << 20
	// A window is narrowed only while that leaves its initiator minHeld commands in narrowWait. The
	// commands that wait in the host instead must not time out either.
	minHeld    = 8
	narrowWait = time.Second
)

// parkedPools has unused memory by the binary logarithm of its size, up to scsi.MaxData and a piece.
var parkedPools [32]sync.Pool

// parkedLimit returns the lane's room for parked data, which shares the heap with overflow.
func (r *laneReactor) parkedLimit() int {
	return min(r.server.parkedLimit, r.server.heapLimit-r.overflowBytes)
}

// arrivedData returns the Data-Out that t has received.
func (t *task) arrivedData() []byte {
	n := min(t.out.requested, t.out.want)
	if t.buf != nil {
		return t.buf[:n]
	}
	return t.overflow[:min(n, len(t.overflow))]
}

// park moves the data of t to the heap, from where acquireBuffer takes it like any overflow.
func (c *conn) park(t *task) {
	data := t.arrivedData()
	var p *[]byte
	if len(data) > 0 {
		class := bits.Len(uint(len(data) - 1))
		if p, _ = parkedPools[class].Get().(*[]byte); p == nil {
			fresh := make([]byte, 1<<class)
			p = &fresh
		}
		copy(*p, data)
	}
	c.returnBuffer(t)
	c.freeOverflow(t)
	if p != nil {
		t.parked, t.overflow = p, (*p)[:len(data)]
		c.reactor.holds.parkedBytes += cap(t.overflow)
	}
}

func (t *task) freeParked() {
	parkedPools[bits.Len(uint(len(*t.parked)-1))].Put(t.parked)
	t.parked, t.overflow = nil, nil
}

// narrowWindow keeps the slot of t closed after its response.
func (c *conn) narrowWindow(t *task, now time.Time) {
	if t.inWindow && c.holds.count > minHeld && now.Sub(t.hold.since) < narrowWait {
		t.inWindow = false
		c.holds.withheld++
	}
}

// widenWindow opens one such slot with the response of t, if there is room or t has waited long.
func (c *conn) widenWindow(t *task, now time.Time) {
	r := c.reactor
	if c.holds.withheld > 0 && (r.holds.parkedBytes < r.parkedLimit()/2 || now.Sub(t.hold.since) >= narrowWait) {
		c.holds.withheld--
		c.win.used--
	}
}
