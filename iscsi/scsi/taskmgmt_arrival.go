package scsi

import "sync/atomic"

// Between Decode and Execute a command is in the transport, where it may wait for its data, a buffer,
// a Throttle or a sign of its initiator. A reset that comes through another target or another server
// does not pass that transport. If the command were executed afterwards, it could overwrite what the
// host has written since the reset. So Decode notes when the command arrived, and Execute aborts it if
// the unit's task set has been cleared since.

// arrivalClock is a logical clock that orders the arrivals of commands and the clearings of task sets.
// All units share it, because the destinations of a copy are unknown when the command arrives.
var arrivalClock atomic.Uint64

// taskSetClearing describes a reset or a CLEAR TASK SET. It is immutable.
type taskSetClearing struct {
	at    uint64 // on arrivalClock
	by    *Nexus // nil if it came through another server
	reset bool
}

// noteClearing aborts the commands that have arrived but are not in the task set. The caller aborts
// the task set afterwards, so a command that enters it meanwhile is not missed.
func (lu *LogicalUnit) noteClearing(by *Nexus, reset bool) {
	lu.mu.Lock()
	defer lu.mu.Unlock()
	lu.cleared.Store(&taskSetClearing{at: arrivalClock.Add(1), by: by, reset: reset})
}

// clearingSince returns the unit's latest clearing if the command arrived before it, or else nil.
func (lu *LogicalUnit) clearingSince(c *Command) *taskSetClearing {
	if last := lu.cleared.Load(); last != nil && last.at > c.arrived {
		return last
	}
	return nil
}

// mayHaveMissedReset reports whether the command arrived before this server began to follow the
// shared unit's records, as when it arrived at an Absent unit that has been replaced since.
func (lu *LogicalUnit) mayHaveMissedReset(c *Command) bool {
	return lu.opts.Shared && c.arrived < lu.followedSince.Load()
}

// abortIfCleared completes the command as aborted if its unit was cleared after its arrival, and
// reports whether it did.
func (c *Command) abortIfCleared() bool {
	last := c.lu.clearingSince(c)
	if last == nil {
		return false
	}
	own := last.by == c.Nexus
	c.aborted = true
	c.silent = own || !c.lu.modes().taskAbortedStatus
	if c.silent && !own && !last.reset {
		c.itl.attentions.raise(attnCommandsCleared)
	}
	c.complete()
	return true
}
