package scsi

import (
	"slices"
	"sync/atomic"
)

// ManagementResponse is the service response of a task management function, numbered as in the
// iSCSI response PDU (RFC 7143 §11.6.1).
type ManagementResponse uint8

// The responses that this device server gives.
const (
	FunctionComplete ManagementResponse = 0
	TaskDoesNotExist ManagementResponse = 1
	LUNDoesNotExist  ManagementResponse = 2
	// FunctionRejected means that a reset or CLEAR TASK SET has taken effect on this server, but that
	// another server of a shared unit may still execute older commands.
	FunctionRejected ManagementResponse = 255
)

// taskWaitGroup waits for tasks on any lane to leave the backend.
type taskWaitGroup struct {
	pending atomic.Int32
	finish  func(lane int) // called once, on the lane where the last task ended
}

// newTaskWaitGroup returns a group with a count of one. The caller calls done once it has added all
// tasks.
func newTaskWaitGroup(finish func(lane int)) *taskWaitGroup {
	w := &taskWaitGroup{finish: finish}
	w.pending.Store(1)
	return w
}

func (w *taskWaitGroup) done(lane int) {
	if w.pending.Add(-1) == 0 {
		w.finish(lane)
	}
}

// abort marks the task, which completes with TASK ABORTED and notifies w when it leaves the
// backend. silent suppresses the response. The caller calls c.lu.cancel afterwards.
//
// A read between two pieces ends only in Continue, because the transport may still be sending Data.
func (c *Command) abort(silent bool, w *taskWaitGroup) {
	c.silent = silent
	c.aborted = true
	c.abortFlag.Store(true)
	w.pending.Add(1)
	c.waiters = append(c.waiters, w)
	switch {
	case c.state == taskDormant, c.state == taskWaiting && c.Direction == DataOut:
		c.complete()
	case c.state == taskUnconfirmed:
		c.Confirmed(false)
	case c.lastUnit != c.lu:
		c.lastUnit.cancel(c.Lane)
	}
}

// cancel ends the waiting backend operations of the lane's aborted tasks.
func (lu *LogicalUnit) cancel(lane int) {
	if lu != nil && lu.canceller != nil {
		lu.canceller.Cancel(lane)
	}
}

// abortTasks aborts every task of the I_T_L nexus. It runs on the nexus's lane.
func (it *itlNexus) abortTasks(silent bool, w *taskWaitGroup) {
	it.endTasks(func(c *Command) { c.abort(silent, w) })
}

// endTasks calls end for every task of the I_T_L nexus, and then cancels those that end has aborted.
func (it *itlNexus) endTasks(end func(*Command)) {
	it.aborts++
	tasks := make([]*Command, 0, it.count)
	for c := it.head; c != nil; c = c.next {
		tasks = append(tasks, c)
	}
	it.dispatching = true
	for _, c := range tasks {
		end(c)
	}
	it.dispatching = false
	it.dispatch()
	it.lu.cancel(it.lane)
}

// onLane runs fn on a lane. It calls fn directly if the caller is on that lane, or if the lane has
// closed and so has no tasks left.
func (t *Target) onLane(here, lane int, fn func()) {
	if here == lane || t.opts.Post(lane, fn) != nil {
		fn()
	}
}

// abortTasks aborts the tasks of the unit's matching I_T_L nexuses on every lane, and calls finish
// when all have left the backend. Tasks of the requesting nexus, by, get no response. If TAS is 0,
// neither do the others, whose nexuses then get COMMANDS CLEARED BY ANOTHER INITIATOR if notify is
// set (SAM-5 §5.6). Matching copies that other units make into this unit are stopped and awaited too.
// If there is a requesting nexus, the same goes for the unit's predecessors.
func (lu *LogicalUnit) abortTasks(by *Nexus, here int, notify bool, match func(*itlNexus) bool, finish func(lane int)) {
	wait := newTaskWaitGroup(finish)
	for _, unit := range lu.affectedUnits(by) {
		unit.abortOwnTasks(by, here, notify, match, wait)
	}
	wait.done(here)
}

// affectedUnits returns the units that task management reaches: the unit and, if a nexus has requested the function,
// the unit's predecessors.
func (lu *LogicalUnit) affectedUnits(by *Nexus) []*LogicalUnit {
	if by == nil || lu.opts.Predecessors == nil {
		return []*LogicalUnit{lu}
	}
	return append(slices.Clip(lu.opts.Predecessors(lu)), lu)
}

// abortOwnTasks is the part of abortTasks for one unit. It adds the tasks to wait.
func (lu *LogicalUnit) abortOwnTasks(by *Nexus, here int, notify bool, match func(*itlNexus) bool, wait *taskWaitGroup) {
	silent := !lu.modes().taskAbortedStatus
	for _, it := range lu.nexuses(match) {
		wait.pending.Add(1)
		own := it.nexus == by
		it.nexus.target.onLane(here, it.lane, func() {
			if notify && !own && silent && it.count > 0 {
				it.attentions.raise(attnCommandsCleared)
			}
			it.abortTasks(own || silent, wait)
			wait.done(it.lane)
		})
	}
	lu.stopIncomingCopies(here, match, wait)
}

// completeOnLane makes the finish function that reports FUNCTION COMPLETE on the requester's lane.
func (t *Target) completeOnLane(lane int, done func(ManagementResponse)) func(here int) {
	return func(here int) {
		t.onLane(here, lane, func() { done(FunctionComplete) })
	}
}

// unitAt returns the unit behind the eight LUN bytes of a task management request.
func (t *Target) unitAt(lun uint64) *LogicalUnit {
	n, ok := decodeLUN(lun)
	if !ok {
		return nil
	}
	if m := t.luns.Load().get(n); m != nil {
		return m.lu
	}
	return nil
}

// existingITL returns the I_T_L nexus of a LUN, or nil if there is none yet.
func (n *Nexus) existingITL(lun uint64) *itlNexus {
	i, ok := decodeLUN(lun)
	if !ok || i >= len(n.itls) {
		return nil
	}
	return n.itls[i]
}

// findTask returns the task with the initiator task tag, in the LUN's current mapping or in an
// older one.
func (n *Nexus) findTask(lun uint64, tag uint32) *Command {
	for _, it := range append(n.retired[:len(n.retired):len(n.retired)], n.existingITL(lun)) {
		if it == nil {
			continue
		}
		for c := it.head; c != nil; c = c.next {
			if c.Tag == tag && c.LUN == lun {
				return c
			}
		}
	}
	return nil
}

// TaskAbortedStatus reports whether commands that another I_T nexus aborts end with TASK ABORTED on
// this unit (SPC-4 §7.5.8 TAS). The transport needs it for commands that still wait for data.
func (t *Target) TaskAbortedStatus(lun uint64) bool {
	lu := t.unitAt(lun)
	return lu != nil && lu.modes().taskAbortedStatus
}

// CommandsCleared makes the unit attention COMMANDS CLEARED BY ANOTHER INITIATOR pending, on the
// nexus's lane.
func (t *Target) CommandsCleared(n *Nexus, lun uint64) {
	if it := n.existingITL(lun); it != nil {
		it.attentions.raise(attnCommandsCleared)
	}
}

// The task management functions are called on the nexus's lane; done is called there too, when
// every affected task has left the backend and its Command.Done was called. They concern the tasks
// that were handed to Execute: the transport deals with those that still gather data. A reset or
// CLEAR TASK SET also aborts, at its Execute, every command that was decoded before. On a shared
// unit these functions reach all servers: see ResetStore.

// AbortTask aborts the task with the initiator task tag.
func (t *Target) AbortTask(n *Nexus, lane int, lun uint64, tag uint32, done func(ManagementResponse)) {
	if c := n.findTask(lun, tag); c != nil {
		wait := newTaskWaitGroup(t.completeOnLane(lane, done))
		c.abort(true, wait)
		c.lu.cancel(lane)
		wait.done(lane)
		return
	}
	if t.unitAt(lun) == nil {
		done(LUNDoesNotExist)
		return
	}
	done(TaskDoesNotExist)
}

// AbortTaskSet aborts all tasks of the nexus on the logical unit.
func (t *Target) AbortTaskSet(n *Nexus, lane int, lun uint64, done func(ManagementResponse)) {
	lu := t.unitAt(lun)
	if lu == nil {
		done(LUNDoesNotExist)
		return
	}
	own := func(it *itlNexus) bool { return it.nexus == n }
	lu.abortTasks(n, lane, false, own, t.completeOnLane(lane, done))
}

// ClearTaskSet aborts the tasks of all nexuses on the logical unit.
func (t *Target) ClearTaskSet(n *Nexus, lane int, lun uint64, done func(ManagementResponse)) {
	lu := n.unitAt(lun)
	if lu == nil {
		done(LUNDoesNotExist)
		return
	}
	x := t.beginClearing(n, lane, done)
	x.add(lu, false)
	x.wait.done(lane)
}

// LUNReset aborts the tasks of all nexuses on the logical unit and resets it (SAM-5 §6.3.3).
func (t *Target) LUNReset(n *Nexus, lane int, lun uint64, done func(ManagementResponse)) {
	lu := n.unitAt(lun)
	if lu == nil {
		done(LUNDoesNotExist)
		return
	}
	x := t.beginClearing(n, lane, done)
	x.add(lu, true)
	x.wait.done(lane)
}

// TargetReset resets every logical unit of the target. TARGET COLD RESET is the same here; ending
// the connections is the transport's part of it.
func (t *Target) TargetReset(n *Nexus, lane int, done func(ManagementResponse)) {
	x := t.beginClearing(n, lane, done)
	added := map[*LogicalUnit]bool{} // a unit may have several LUNs
	for _, m := range t.luns.Load().mappings() {
		if !added[m.lu] {
			added[m.lu] = true
			x.add(m.lu, true)
		}
	}
	for _, lu := range t.unmappedUnits() {
		x.wait.pending.Add(1)
		lu.abortTasks(n, lane, false, t.uses, x.wait.done)
	}
	x.wait.done(lane)
}

// AbortNexus aborts all tasks of the nexus, whose connection was lost; done is called when the
// nexus has none left, so that it can be closed.
func (t *Target) AbortNexus(n *Nexus, lane int, done func()) {
	wait := newTaskWaitGroup(func(int) { done() })
	for _, it := range append(n.itls[:len(n.itls):len(n.itls)], n.retired...) {
		if it != nil {
			it.abortTasks(true, wait)
		}
	}
	wait.done(lane)
}

// reset performs the logical unit reset of SAM-5 §6.3.3: it aborts the tasks, loads the medium and
// allows its removal, releases RESERVE(6) and raises a unit attention for all I_T nexuses. The mode
// parameters stay, because the current values are the saved ones.
func (lu *LogicalUnit) reset(by *Nexus, lane int, finish func(lane int)) {
	wait := newTaskWaitGroup(finish)
	for _, unit := range lu.affectedUnits(by) { // another target may still map a predecessor
		unit.loadMedium()
		unit.reservationReset()
		unit.raiseAttention(attnReset, nil)
		unit.noteClearing(by, true)
		unit.abortOwnTasks(by, lane, false, nil, wait)
	}
	wait.done(lane)
}

// clearTaskSet performs CLEAR TASK SET on this server.
func (lu *LogicalUnit) clearTaskSet(by *Nexus, lane int, finish func(lane int)) {
	wait := newTaskWaitGroup(finish)
	for _, unit := range lu.affectedUnits(by) {
		unit.noteClearing(by, false)
		unit.abortOwnTasks(by, lane, true, nil, wait)
	}
	wait.done(lane)
}

// AbortAll aborts the tasks of a unit, as when it is mapped nowhere any more, and stops the copies into it. Since no
// host has asked for that, the tasks end with TASK ABORTED whatever TAS is. A host repeats such a task, so a
// COMPARE AND WRITE or PERSISTENT RESERVE OUT that has begun keeps its result. Any goroutine may call AbortAll.
// done is called once, on any goroutine, when all tasks have left the backend. It does not wait for a task that
// saves the unit's record, because the store may hold that save back until done is called.
func (lu *LogicalUnit) AbortAll(done func()) {
	wait := newTaskWaitGroup(func(int) { done() })
	for _, it := range lu.nexuses(nil) {
		wait.pending.Add(1)
		it.nexus.target.onLane(offLane, it.lane, func() {
			it.unrequested++
			it.endTasks(func(c *Command) {
				w := wait
				if c.spec != nil && c.spec.has(savesRecord) {
					w = newTaskWaitGroup(func(int) {}) // nobody waits for it
				}
				if c.state == taskEnabled && c.spec.has(notIdempotent) {
					w.pending.Add(1)
					c.waiters = append(c.waiters, w)
				} else {
					c.abort(false, w)
				}
			})
			wait.done(it.lane)
		})
	}
	lu.stopIncomingCopies(offLane, nil, wait)
	wait.done(offLane)
}
