package scsi

import "syscall"

// A command of several steps can outlast its initiator's patience. If the path was lost in silence,
// the initiator repeats the command elsewhere and then writes newer data. So no step changes the
// medium unless the transport has recent proof that the initiator is still there.

// awaitInitiator reports whether the next step has to wait for such proof. The wait takes the place
// of a backend call: the step returns true, and is called again afterwards.
func (c *Command) awaitInitiator() bool {
	if c.Confirm == nil || c.Stale == nil || !c.Stale() {
		return false
	}
	c.state = taskUnconfirmed
	c.Confirm()
	return true
}

// Confirmed continues the command after Confirm. If the initiator has not proved to be alive, the
// command ends with BUSY, or with COPY ABORTED if it must not be repeated.
func (c *Command) Confirmed(alive bool) {
	c.state = taskEnabled
	if alive {
		c.backendDone(nil)
		return
	}
	c.backendDone(syscall.EBUSY)
}
