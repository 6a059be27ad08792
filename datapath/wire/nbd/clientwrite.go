package nbd

import (
	"fmt"
	"runtime"
	"time"
)

// sendBatch holds the requests that the writer sends at once. Its memory is reused.
type sendBatch struct {
	heads  [][requestSize]byte
	pieces [][]byte
	writes []*pendingCall // those whose payload goes out
}

// write sends the queued requests in batches until the set ends.
func (c *clientConn) write() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	b := sendBatch{heads: make([][requestSize]byte, 0, len(c.slots)+1)}
	for {
		select {
		case <-c.wake:
		case now := <-tick.C:
			c.checkTimeouts(now)
			continue
		case <-c.ended:
			return
		}
		runtime.Gosched() // lets runnable callers queue first, for a larger batch
		for c.takeQueue(&b) {
			_ = c.conn.raw.SetWriteDeadline(time.Now().Add(c.set.opts.CallTimeout))
			if err := c.conn.stream.send(b.pieces); err != nil {
				c.set.fail(err)
				return
			}
			c.markSent(&b)
		}
	}
}

// takeQueue moves the queued calls into b and reports whether there were any. It fails those that
// are late.
func (c *clientConn) takeQueue(b *sendBatch) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	b.heads, b.pieces, b.writes = b.heads[:0], b.pieces[:0], b.writes[:0]
	if len(c.queue) == 0 {
		return false
	}
	now := time.Now()
	for i, k := range c.queue {
		if c.queue[i] = nil; !k.stateDeadline(now) {
			c.release(k)
			k.err = errLate
			k.done <- struct{}{}
			continue
		}
		b.heads = append(b.heads, [requestSize]byte{})
		head := b.heads[len(b.heads)-1][:]
		k.put(head)
		k.began, k.state = now, sent
		b.pieces = append(b.pieces, head)
		switch k.command {
		case cmdWrite:
			k.state = sending
			b.pieces = append(b.pieces, k.buf)
			b.writes = append(b.writes, k)
		case cmdDisc:
			k.state = answered
			b.writes = append(b.writes, k)
		}
	}
	c.queue = c.queue[:0]
	return len(b.pieces) > 0
}

// markSent ends the writer's use of the payloads in b.
func (c *clientConn) markSent(b *sendBatch) {
	if len(b.writes) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, k := range b.writes {
		if k.state == answered {
			c.release(k)
			k.done <- struct{}{}
		} else {
			k.state = sent
		}
		b.writes[i] = nil
	}
}

// checkTimeouts fails the set if a request has had no reply for CallTimeout.
func (c *clientConn) checkTimeouts(now time.Time) {
	limit := c.set.opts.CallTimeout
	c.mu.Lock()
	late := false
	for _, k := range c.slots {
		late = late || k != nil && k.state != queued && now.Sub(k.began) > limit
	}
	c.mu.Unlock()
	if late {
		c.set.fail(fmt.Errorf("nbd: a request was not answered in %v", limit))
	}
}

// sendDisconnect sends DISC if no call is in flight.
func (c *clientConn) sendDisconnect() {
	k := newCall(requestHeader{command: cmdDisc}, nil)
	c.mu.Lock()
	if len(c.free) != len(c.slots) || c.closed {
		c.mu.Unlock()
		return
	}
	c.queue = append(c.queue, k)
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
	waitLimit := time.NewTimer(closeGrace)
	defer waitLimit.Stop()
	select {
	case <-k.done:
	case <-c.ended:
	case <-waitLimit.C:
	}
}
