package scsi

import (
	"bytes"
	"slices"
)

// An EXTENDED COPY is a task of the unit that received it, but it may write other units. A host that
// fences or resets such a destination writes newer data as soon as it has the response. So the copy
// is registered with each destination for as long as it runs, and whatever aborts tasks there also
// stops the copy and waits for its backend call.
//
// The copy registers before it checks a reservation, and PREEMPT AND ABORT publishes the new
// reservation before it looks for copies. So either the abort finds the copy, or the copy sees the
// reservation.

// enterDestinations registers the copy with the units that it writes, except the unit that received it.
func (j *copyJob) enterDestinations() {
	for i := range j.list.segments {
		lu := j.unit(j.list.segments[i].destination)
		if lu == nil || lu == j.itl.lu || slices.Contains(j.entered, lu) {
			continue
		}
		j.entered = append(j.entered, lu)
		lu.mu.Lock()
		lu.incoming = append(lu.incoming, j)
		lu.mu.Unlock()
		if lu.clearingSince(j.command) != nil || lu.mayHaveMissedReset(j.command) {
			j.stopped = true // the copy was waiting in the transport, or behind an ordered task
		}
	}
}

func (j *copyJob) leaveDestinations() {
	for _, lu := range j.entered {
		lu.mu.Lock()
		lu.incoming = slices.DeleteFunc(lu.incoming, func(other *copyJob) bool { return other == j })
		lu.mu.Unlock()
	}
}

// stopIncomingCopies stops the copies of other units into lu whose I_T_L nexus matches; nil means
// all. w waits for their end.
func (lu *LogicalUnit) stopIncomingCopies(here int, match func(*itlNexus) bool, w *taskWaitGroup) {
	lu.mu.Lock()
	jobs := slices.Clone(lu.incoming)
	lu.mu.Unlock()
	for _, j := range jobs {
		if match != nil && !match(j.itl) {
			continue
		}
		w.pending.Add(1)
		j.itl.nexus.target.onLane(here, j.itl.lane, func() {
			j.stop(w)
			w.done(j.itl.lane)
		})
	}
}

// stop ends the copy after its current backend call, and notifies w then. It runs on the copy's lane.
// Unlike an aborted task the copy gets a response, because its own task set was not aborted.
func (j *copyJob) stop(w *taskWaitGroup) {
	if j.result.ended { // the transport may have reused the Command
		return
	}
	c := j.command
	j.stopped = true
	c.abortFlag.Store(true)
	w.pending.Add(1)
	c.waiters = append(c.waiters, w)
	if c.state == taskUnconfirmed {
		c.Confirmed(false)
		return
	}
	c.lastUnit.cancel(c.Lane)
}

// preempted returns the filter for the tasks that PREEMPT AND ABORT ends. A copy from another disk
// is admitted by any registration of its initiator port, so it matches through any target port.
func (lu *LogicalUnit) preempted(victims []nexusID) func(*itlNexus) bool {
	return func(it *itlNexus) bool {
		id := it.id()
		return slices.ContainsFunc(victims, func(v nexusID) bool {
			return v == id || !bytes.Equal(it.lu.opts.NAA, lu.opts.NAA) && v.initiator == id.initiator
		})
	}
}
