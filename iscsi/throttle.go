package iscsi

import (
	"slices"
	"time"

	"lunar/iscsi/scsi"
)

// A command whose unit has a scsi.Throttle is held here until its turn. It has no buffer, so the
// connection goes on receiving, and it leaves its slot in the window to other LUNs (outside.go). It
// has not passed the checks of latewrite.go, which follow the wait.

const (
	// minThrottleSleep lets a lane release a high rate in batches.
	minThrottleSleep = time.Millisecond
	// maxThrottleSleep bounds the time until held commands notice another rate, or that their unit is gone.
	maxThrottleSleep = 50 * time.Millisecond
)

// heldQueue has the held commands of one connection and LUN. Only the first has taken a turn, so
// the sessions of an image alternate, however deep their queues are.
type heldQueue struct {
	conn    *conn
	lun     uint64
	tasks   []*task
	ordered int       // ORDERED tasks among them
	outside int       // tasks among them that have left the window
	due     time.Time // when to look at the first again
}

// taskHold is the state of a held command.
type taskHold struct {
	queue           *heldQueue // nil if it is not held
	since, deadline time.Time
	outsideCost     int // not 0 from leaveWindow until the task is freed
}

// connHolds is the state that a connection keeps for its held commands.
type connHolds struct {
	count    int
	byLUN    map[uint64]*heldQueue
	withheld int // slots of the window that stay closed: see narrowWindow
	outside  int // commands that have left the window, including those released since

	lun                 uint64 // of the last command
	hasLUN, severalLUNs bool
}

// laneHolds is the state that a lane keeps for its held commands.
type laneHolds struct {
	queues       []*heldQueue // releaseDue removes the empty ones
	timer        *time.Timer  // nil until the first command is held
	wakeAt       time.Time    // zero while the timer is not set
	parkedBytes  int
	outsideBytes int // the cost of all commands that have left their windows
}

// holdBack reports whether t has to wait for its unit's Throttle, or behind commands that do.
func (c *conn) holdBack(t *task) bool {
	switch {
	case c.holds.count == 0 && !t.cmd.MayWait():
		t.admitted = true
		return false
	case t.hold.queue != nil:
		return true
	case t.cmd.CostsByData() && (t.out.missing() || t.out.waiting()):
		return false // its data is short, and advance asks again
	}
	limited, q := t.cmd.BeginWait(t.arrivedData()), c.holds.byLUN[t.cmd.LUN]
	if q == nil && t.cmd.Delay() == 0 || q != nil && !limited && q.mayPass(t) {
		t.admitted = true
		return false
	}
	c.hold(t, q)
	return true
}

// mayPass reports whether the task attributes let t run before the queue's commands, SAM-5 §8.9.
func (q *heldQueue) mayPass(t *task) bool {
	return t.cmd.Attr == scsi.HeadOfQueue || t.cmd.Attr != scsi.Ordered && q.ordered == 0
}

// hold adds t to its LUN's queue, which is nil if t is the first.
func (c *conn) hold(t *task, q *heldQueue) {
	r, now := c.reactor, time.Now()
	if q == nil {
		q = &heldQueue{conn: c, lun: t.cmd.LUN}
		if c.holds.byLUN == nil {
			c.holds.byLUN = map[uint64]*heldQueue{}
		}
		c.holds.byLUN[q.lun] = q
		r.holds.queues = append(r.holds.queues, q)
	}
	t.hold = taskHold{queue: q, since: now, deadline: now.Add(t.cmd.WaitLimit())}
	q.insert(t)
	c.holds.count++
	c.park(t)
	c.leaveWindow(t)
	if q.tasks[0] == t {
		q.sleep(now, t.cmd.Delay())
		r.wakeAt(q.due, now)
	}
	for r.holds.parkedBytes > r.parkedLimit() && len(q.tasks) > 0 {
		first := q.tasks[0]
		first.cmd.Delay() // it is charged anyway
		c.narrowWindow(first, now)
		c.release(first, now)
	}
}

// insert places t by its deadline, as far as it may pass others.
func (q *heldQueue) insert(t *task) {
	at := len(q.tasks)
	for q.mayPass(t) && at > 0 && q.tasks[at-1].hold.deadline.After(t.hold.deadline) {
		at--
	}
	q.tasks = slices.Insert(q.tasks, at, t)
	if t.cmd.Attr == scsi.Ordered {
		q.ordered++
	}
}

// sleep sets the time of the next look at the first command, whose turn is delay away.
func (q *heldQueue) sleep(now time.Time, delay time.Duration) {
	delay = min(delay, maxThrottleSleep, q.tasks[0].hold.deadline.Sub(now))
	q.due = now.Add(max(delay, minThrottleSleep))
}

// unhold takes t out of its queue.
func (c *conn) unhold(t *task) {
	q := t.hold.queue
	t.hold.queue = nil
	i := slices.Index(q.tasks, t)
	q.tasks = slices.Delete(q.tasks, i, i+1)
	if t.cmd.Attr == scsi.Ordered {
		q.ordered--
	}
	if t.hold.outsideCost > 0 {
		q.outside--
	}
	if len(q.tasks) == 0 {
		delete(c.holds.byLUN, q.lun)
	}
	c.reactor.holds.parkedBytes -= cap(t.overflow)
	if c.holds.count--; c.holds.count == 0 {
		c.win.used -= c.holds.withheld
		c.holds.withheld = 0
	}
}

// release ends the wait of t.
func (c *conn) release(t *task, now time.Time) {
	waited := now.Sub(t.hold.since)
	c.unhold(t)
	t.admitted = true
	if clock, ok := c.reactor.clock.(ThrottleClock); ok {
		clock.Throttled(t.mark, waited)
	}
	switch {
	case t.cmd.EndWait(waited):
		c.advance(t)
	case t.cmd.AbortedByServer():
		c.respondAborted(t)
	default:
		c.clearTask(t, true)
	}
}

// releaseDue releases the commands whose turn or deadline has come, and sets the next look. None is
// released while the receiver is paused, since neither its data nor its abort could be received.
func (q *heldQueue) releaseDue(now time.Time) {
	for c := q.conn; len(q.tasks) > 0; {
		t := q.tasks[0]
		if c.closing || c.draining || c.rx.paused {
			q.due = now.Add(minThrottleSleep)
			return
		}
		if delay := t.cmd.Delay(); delay > 0 && now.Before(t.hold.deadline) {
			q.sleep(now, delay)
			return
		}
		c.widenWindow(t, now)
		c.release(t, now)
	}
}

// releaseDue serves the lane's queues that are due, and sets the timer for the next.
func (r *laneReactor) releaseDue() {
	h, now := &r.holds, time.Now()
	h.wakeAt = time.Time{}
	for i := 0; i < len(h.queues); i++ {
		if q := h.queues[i]; !now.Before(q.due) {
			q.releaseDue(now)
		}
	}
	h.queues = slices.DeleteFunc(h.queues, func(q *heldQueue) bool { return len(q.tasks) == 0 })
	if len(h.queues) > 0 {
		r.wakeAt(slices.MinFunc(h.queues, func(a, b *heldQueue) int { return a.due.Compare(b.due) }).due, now)
	}
}

// wakeAt has releaseDue called at that time, or sooner. If the lane refuses the post, its tick does it.
func (r *laneReactor) wakeAt(at, now time.Time) {
	h := &r.holds
	if !h.wakeAt.IsZero() && !at.Before(h.wakeAt) {
		return
	}
	h.wakeAt = at
	if h.timer != nil {
		h.timer.Reset(at.Sub(now))
		return
	}
	release := r.releaseDue
	h.timer = time.AfterFunc(at.Sub(now), func() { _ = r.lane.Post(release) })
}
