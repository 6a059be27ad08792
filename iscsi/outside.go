package iscsi

// All LUNs of a session share its command window, so held commands would keep those of other LUNs in the host. A held
// command therefore gives up its slot, and stays outside the window until it ends: MaxCmdSN cannot go back. Refusing
// it is no alternative, because initiators repeat a command only for a while after BUSY or TASK SET FULL. A command
// that finds no room outside keeps its slot.

const (
	// outsideWindows bounds the held commands of a LUN outside the window, in multiples of the window's depth. Each is
	// released after scsi.MaxThrottleWait, so more of them would weaken a low limit.
	outsideWindows = 2
	// minOutsideCost is what a command with little or no data counts as. It allows a lane 4,096 of them.
	minOutsideCost = 16 << 10
)

// noteLUN records whether the session uses several LUNs. A session with one LUN, such as QEMU's, gains nothing from
// commands outside the window.
func (h *connHolds) noteLUN(lun uint64) {
	h.severalLUNs = h.severalLUNs || h.hasLUN && lun != h.lun
	h.lun, h.hasLUN = lun, true
}

// leaveWindow frees the slot of t, which has just been held and parked. The commands outside may take half of the
// lane's room for parked data, so that those inside can still narrow the window before the room is used up.
func (c *conn) leaveWindow(t *task) {
	lane, q, cost := &c.reactor.holds, t.hold.queue, max(cap(t.overflow), minOutsideCost)
	free := c.reactor.parkedLimit()/2 - lane.outsideBytes - cost
	if !t.inWindow || !c.holds.severalLUNs || q.outside >= outsideWindows*c.win.depth ||
		!leavesQuarter(c.host.outside+cost, free) {
		return
	}
	t.inWindow, t.hold.outsideCost = false, cost
	c.win.used--
	q.outside++
	c.holds.outside++
	c.host.outside += cost
	lane.outsideBytes += cost
	c.announceIfOpened()
}

// endOutside returns the room of a command that has ended, if it was outside the window.
func (c *conn) endOutside(t *task) {
	if cost := t.hold.outsideCost; cost > 0 {
		t.hold.outsideCost = 0
		c.holds.outside--
		c.host.outside -= cost
		c.reactor.holds.outsideBytes -= cost
	}
}
