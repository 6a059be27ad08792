package iscsi

import (
	"slices"
	"time"
)

// A command of several steps needs the proof of latewrite.go before each of them. An initiator that
// only waits for that command sends nothing, so the command pauses for the reply to a NOP-In.

// stepConfirmLimit bounds such a pause. It is longer than pingReplyLimit, since the retry of a long
// command repeats all its steps.
const stepConfirmLimit = 5 * time.Second

// pausedTask is a command that waits for proof between two steps.
type pausedTask struct {
	*task
	since time.Time
}

// confirm implements scsi.Command.Confirm.
func (t *task) confirm() {
	c := t.conn
	if len(c.paused) == 0 && !c.closing {
		c.sendPing()
	}
	c.paused = append(c.paused, pausedTask{t, c.reactor.batchTime()})
}

// resumePaused continues the paused commands while the proof is recent. One that pauses again waits
// for the next call.
func (c *conn) resumePaused() {
	for n := len(c.paused); n > 0 && len(c.paused) > 0 && !c.closing && c.seenRecently(); n-- {
		c.takePaused().cmd.Confirmed(true)
	}
}

// expirePaused ends the commands that have been paused for stepConfirmLimit.
func (c *conn) expirePaused(now time.Time) {
	for len(c.paused) > 0 && now.Sub(c.paused[0].since) > stepConfirmLimit {
		c.takePaused().cmd.Confirmed(false)
	}
}

// takePaused removes the command that has been paused longest.
func (c *conn) takePaused() *task {
	t := c.paused[0].task
	c.paused = slices.Delete(c.paused, 0, 1)
	return t
}

// forgetPaused removes a command that has ended, as an abort does to one that is paused.
func (c *conn) forgetPaused(t *task) {
	if len(c.paused) > 0 {
		c.paused = slices.DeleteFunc(c.paused, func(p pausedTask) bool { return p.task == t })
	}
}
