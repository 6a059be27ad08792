package iscsi

import "lunar/iscsi/scsi"

// The device server orders the tasks that it has (SAM-5 §8.7), but a command reaches it only with its buffer and its
// data. An ORDERED command therefore waits here until the older commands of its LUN have reached the device server, and
// younger commands wait for it. They wait without a buffer, which an older command may need.

// connOrder is the state that a connection keeps for the order of its commands.
type connOrder struct {
	delivered uint64 // counts the commands
	ordered   int    // ORDERED commands that have not reached the device server
}

// taskOrder is the state of a command from its delivery until it reaches the device server. Otherwise it is zero.
type taskOrder struct {
	position uint64 // in connOrder.delivered
	ahead    int    // commands that it must not pass
	waiting  bool   // the last of them will queue it in the reactor
}

// mustFollow reports whether t may reach the device server only after other.
func (t *task) mustFollow(other *task) bool {
	if other.order.position == 0 || other.order.position >= t.order.position || other.cmd.LUN != t.cmd.LUN {
		return false
	}
	return t.cmd.Attr == scsi.Ordered || other.cmd.Attr == scsi.Ordered && t.cmd.Attr != scsi.HeadOfQueue
}

// enterOrder makes t the connection's youngest command.
func (c *conn) enterOrder(t *task) {
	c.order.delivered++
	t.order.position = c.order.delivered
	if t.cmd.Attr == scsi.Ordered {
		c.order.ordered++
	}
	if c.order.ordered == 0 {
		return
	}
	c.tasks.each(func(other *task) {
		if t.mustFollow(other) {
			t.order.ahead++
		}
	})
}

// leaveOrder lets the commands behind t continue, because t reaches the device server now, or has ended before.
func (c *conn) leaveOrder(t *task) {
	if c.order.ordered > 0 && t.order.position != 0 {
		c.tasks.each(func(other *task) {
			if !other.mustFollow(t) {
				return
			}
			if other.order.ahead--; other.order.ahead == 0 && other.order.waiting {
				c.requeue(other)
			}
		})
		if t.cmd.Attr == scsi.Ordered {
			c.order.ordered--
		}
	}
	t.order = taskOrder{}
}

// awaitOlder moves the data of t from its buffer to the heap. It returns false, and sets a fault, if there is no room.
func (c *conn) awaitOlder(t *task) bool {
	if t.buf != nil {
		data := t.arrivedData()
		if !c.allocateOverflow(t, len(data)) {
			t.setFault(faultFull)
			return false
		}
		copy(t.overflow, data)
		c.returnBuffer(t)
	}
	t.order.waiting = true
	return true
}
