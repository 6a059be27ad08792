package nbd

import (
	"sync/atomic"

	"lunar/datapath/protocol"
)

// serialThreshold is the number of consecutive requests at queue depth 1 after which a server
// switches to blocking I/O. A blocking thread saves two wake-ups for a single request, but several
// such threads take the CPUs from the Carrier. The choice is therefore not made per request.
const serialThreshold = 64

// depthTracker detects whether a server's reads and writes arrive one at a time.
type depthTracker struct {
	inFlight atomic.Int32 // requests being executed
	serial   atomic.Int32
}

// isSerial records the start of a batch, already counted in inFlight, and reports whether to use
// blocking I/O.
func (c *depthTracker) isSerial() bool {
	if c.inFlight.Load() > 1 {
		if c.serial.Load() != 0 {
			c.serial.Store(0)
		}
		return false
	}
	return c.serial.Add(1) > serialThreshold
}

// addToBatch adds a read or write to the next batch for the Carrier.
func (c *serverConn) addToBatch(op *serverOp) {
	op.transfer = protocol.Transfer{Buf: op.data(), Off: int64(op.off), Write: op.command == cmdWrite, FUA: op.flags&cmdFUA != 0,
		Limit: op.limit, Caller: op, Executor: op.transfer.Executor}
	c.batch = append(c.batch, &op.transfer)
}

// startBatch starts the collected transfers. The reader must call it before it blocks.
func (c *serverConn) startBatch() {
	if len(c.batch) == 0 {
		return
	}
	n := int32(len(c.batch))
	c.running.Add(len(c.batch))
	c.srv.depth.inFlight.Add(n)
	rest := c.batch
	if c.ctx.Err() == nil && !c.srv.depth.isSerial() {
		rest = c.carrier.Start(c.batch)
	}
	for _, t := range rest {
		c.dispatch(t.Caller.(*serverOp)) //nolint:errcheck // addToBatch set it
	}
	c.batch = c.batch[:0]
}

// transfersDone replies to the transfers that the Carrier completed and gives the others to
// workers. It does not block.
func (c *serverConn) transfersDone(batch []*protocol.Transfer) {
	n := 0
	for _, t := range batch {
		op := t.Caller.(*serverOp) //nolint:errcheck // addToBatch set it
		if !t.Done {
			c.dispatch(op)
			continue
		}
		c.doneBatch = append(c.doneBatch, op)
		n++
	}
	c.srv.depth.inFlight.Add(int32(-n))
	c.out.post(c.doneBatch)
	clear(c.doneBatch)
	c.doneBatch = c.doneBatch[:0]
	c.running.Add(-n) // must be last: the connection may end after it
}
