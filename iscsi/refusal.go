package iscsi

import (
	"time"

	"lunar/iscsi/scsi"
)

// An unavailable port refuses commands with NOT READY, which is an I/O error for an initiator without another path.
// The response to such an initiator is therefore delayed, and becomes BUSY if the port returns in time. The command
// itself has ended and is never executed later: its retry passes all checks again. It keeps its slot in the window, but
// no buffer unless it has sent data, and can be aborted like any command that is not in the device server.

var faultRetry = &transportFault{scsi.Busy, nil}

// delayRefusal reports whether the response of a command that has just ended is delayed.
func (c *conn) delayRefusal(t *task) bool {
	if t.cmd.Status != scsi.CheckCondition || t.fault != nil || t.cmd.Refusal(0) == scsi.RefusalFinal {
		return false
	}
	if !t.dataSent {
		c.returnBuffer(t)
	}
	t.refusedAt = time.Now()
	c.delayedRefusals++
	return true
}

// refusalDelayed reports whether delayRefusal has delayed the command's response.
func (t *task) refusalDelayed() bool { return !t.refusedAt.IsZero() }

// sendDueRefusals sends the delayed responses whose wait is over.
func (c *conn) sendDueRefusals(now time.Time) {
	if c.delayedRefusals == 0 || c.closing {
		return
	}
	c.eachWaitingTask((*task).refusalDelayed, func(t *task) {
		switch t.cmd.Refusal(now.Sub(t.refusedAt)) {
		case scsi.RefusalDelayed:
		case scsi.RefusalObsolete:
			t.setFault(faultRetry)
			c.respond(t)
		case scsi.RefusalFinal:
			c.respond(t)
		}
	})
}
