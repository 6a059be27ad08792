package nbd

import (
	"context"
	"fmt"
	"time"

	"lunar/datapath/protocol"
)

// A request has no field for a deadline, but its cookie is opaque to other servers. The top 16 bits
// of a node's cookie hold a change's deadline on the server's clock, as a number of ticks from 1 to
// tickCycle that starts again every 17 minutes, or 0 if it states none.
const (
	deadlineShift = 48
	tickCycle     = 1<<(64-deadlineShift) - 1
	tick          = 16          // milliseconds
	maxWait       = time.Minute // that is stated; a tick much further ahead lies in the past
)

var errLate = fmt.Errorf("nbd: the change has waited too long: %w", protocol.ErrUnsent)

// stateDeadline puts a call's deadline into its cookie. It returns false if that has passed.
func (k *pendingCall) stateDeadline(now time.Time) (inTime bool) {
	if k.limit.IsAborted() {
		return false
	}
	if k.limit.Deadline.IsZero() {
		return true
	}
	left := k.limit.Deadline.Sub(now)
	if left <= 0 {
		return false
	}
	if k.limit.Stated != 0 {
		beyond := protocol.Stamp(max(left-maxWait, 0).Milliseconds())
		k.cookie |= uint64(tickOf(k.limit.Stated-beyond)) << deadlineShift
	}
	return true
}

func tickOf(s protocol.Stamp) protocol.Stamp { return (s/tick%tickCycle+tickCycle)%tickCycle + 1 }

// statedDeadline returns the deadline in a node's cookie that arrives at now.
func statedDeadline(cookie uint64, now time.Time) time.Time {
	stated, present := protocol.Stamp(cookie>>deadlineShift), protocol.StampOf(now)
	if stated == 0 {
		return now.Add(protocol.UnstatedWait)
	}
	ahead := (stated - tickOf(present) + tickCycle) % tickCycle
	deadline := ((present/tick + ahead) * tick).Time()
	if deadline.Sub(now) > 2*maxWait {
		return now
	}
	return deadline
}

// limitOf returns the limit of a request whose header has just been read. A tool's change has no
// deadline: the tool has no other path, and would not send it again.
func (c *serverConn) limitOf(r requestHeader) protocol.Limit {
	if r.command != cmdWrite && r.command != cmdWriteZeroes && r.command != cmdTrim {
		return protocol.Limit{}
	}
	limit := protocol.Limit{Aborted: &c.abandoned}
	if c.ofNode {
		limit.Deadline = statedDeadline(r.cookie, time.Now())
	}
	return limit
}

// withLimit returns the context in which the operation is executed.
func (op *serverOp) withLimit(ctx context.Context) context.Context {
	if op.limit.Deadline.IsZero() {
		return ctx
	}
	return protocol.WithLimit(ctx, op.limit)
}
