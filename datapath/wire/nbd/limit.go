package nbd

import (
	"fmt"
	"time"

	"lunar/datapath/protocol"
)

// A request has no field for a deadline, but its cookie is opaque to other servers. The top 16 bits
// of a node's cookie hold the milliseconds for which a change may still wait, or 0 if it states
// none. The server counts them from when it reads the header.
const (
	waitShift = 48
	maxWait   = 1<<(64-waitShift) - 1
)

var errLate = fmt.Errorf("nbd: the change has waited too long: %w", protocol.ErrUnsent)

// stateWait puts the time that a call has left into its cookie. It returns false if there is none.
func (k *pendingCall) stateWait(now time.Time) (inTime bool) {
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
	k.cookie |= uint64(min(max(left.Milliseconds(), 1), maxWait)) << waitShift
	return true
}

// limitOf returns the limit of a request whose header has just been read. A tool's change has no
// deadline: the tool has no other path, and would not send it again.
func (c *serverConn) limitOf(r requestHeader) protocol.Limit {
	if r.command != cmdWrite && r.command != cmdWriteZeroes && r.command != cmdTrim {
		return protocol.Limit{}
	}
	limit := protocol.Limit{Aborted: &c.abandoned}
	if c.ofNode {
		wait := time.Duration(r.cookie>>waitShift) * time.Millisecond
		if wait == 0 {
			wait = protocol.UnstatedWait
		}
		limit.Deadline = time.Now().Add(wait)
	}
	return limit
}
