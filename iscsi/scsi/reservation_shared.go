package scsi

import "fmt"

// ReservationsChanged applies a record that another server of this unit has saved. done is called
// once, on any goroutine, when the new state applies to every command here and the tasks that it
// aborts have left the backend, so that PREEMPT AND ABORT or a reset may be answered. A record older
// than the current one changes nothing.
//
// Any goroutine may call it. The host passes a unit's records one at a time, and omits those that
// this unit saved by ReservationStore.Save. done covers only the tasks that its own record aborts: a
// host that passes a record before the previous done must wait for both.
func (lu *LogicalUnit) ReservationsChanged(saved Saved, done func()) error {
	return lu.ApplyRecord(saved, func() {}, done)
}

// ApplyRecord is ReservationsChanged in two stages. applied is called when the new state applies to every
// command here and the tasks that PREEMPT AND ABORT ends have left the backend. settled is called after it,
// when those of a reset or CLEAR TASK SET have left it too. After an error neither is called.
func (lu *LogicalUnit) ApplyRecord(saved Saved, applied, settled func()) error {
	next, rec, err := readReservations(saved)
	if err != nil {
		return fmt.Errorf("take over reservations of %s: %w", lu.storeName(), err)
	}
	before := lu.reservations.load()
	if !lu.publish(next, nil) || before.revision == next.revision {
		applied()
		settled()
		return nil
	}
	fx, unknownVictims := lu.effectsBetween(before, next, rec)
	lu.notify(fx.attentions)
	wait := newTaskWaitGroup(func(int) { settled() })
	reset := next.marks.Reset.isNews(before.marks.Reset, lu)
	switch {
	case reset:
		wait.pending.Add(1)
		lu.reset(nil, offLane, wait.done)
	case next.marks.Clear.isNews(before.marks.Clear, lu):
		wait.pending.Add(1)
		lu.clearTaskSet(nil, offLane, wait.done)
	}
	aborts := newTaskWaitGroup(func(lane int) {
		applied()
		wait.done(lane)
	})
	if unknownVictims {
		aborts.pending.Add(1)
		lu.AbortAll(func() { aborts.done(offLane) })
	}
	if len(fx.aborts) > 0 {
		lu.abortTasks(nil, offLane, !reset, lu.preempted(fx.aborts), aborts.done)
	} else {
		aborts.done(offLane)
	}
	return nil
}

// storedChange is a change that this unit has stored. The unit publishes it only when the save completes, so a later
// record of another server may arrive first.
type storedChange struct {
	state reservationState
	fx    reservationEffects
}

// effectsBetween returns the effects of all changes from the published state to next, whose record is rec. It also
// reports whether a PREEMPT AND ABORT may have further victims.
func (lu *LogicalUnit) effectsBetween(published, next *reservationState, rec *reservationRecord) (reservationEffects, bool) {
	known := published
	var pending reservationEffects
	own := lu.reservations.stored.Load()
	if own != nil && published.revision < own.state.revision && own.state.revision < next.revision {
		known = &own.state
		pending = own.fx // the save may still fail, and the command then applies no effects
	}
	fx := rec.effects()
	if known.revision != rec.After {
		// The record's own effects still count: the two states do not show a reservation that came and went.
		skipped := known.effectsTowards(next)
		fx.attentions = append(fx.attentions, skipped.attentions...)
		fx.aborts = append(fx.aborts, skipped.aborts...)
	}
	fx.attentions = append(fx.attentions, pending.attentions...)
	fx.aborts = append(fx.aborts, pending.aborts...)
	return fx, known.mayMissAbort(next)
}

// mayMissAbort reports whether a PREEMPT AND ABORT between r and next may have victims that the two states do not
// show. Such a victim has also registered in between, so PRGENERATION has risen at least twice. An older release
// keeps PRGENERATION but drops the marks, which counts as an abort.
func (r *reservationState) mayMissAbort(next *reservationState) bool {
	steps := next.generation - r.generation
	return steps > 1 && steps > next.marks.SinceAbort
}

// FollowsWithoutAborts reports whether the record directly follows that revision, and does not come from a PREEMPT
// AND ABORT that ends tasks. It is false for a record that is not readable.
func (s Saved) FollowsWithoutAborts(revision int64) bool {
	_, rec, err := readReservations(s)
	return err == nil && s.Revision > revision && rec.After == revision && len(rec.Aborts) == 0
}

// effects returns the effects of the request that produced the record.
func (rec *reservationRecord) effects() (fx reservationEffects) {
	for _, n := range rec.Notices {
		if n.About < attentionCount {
			fx.addAttention(n.About, n.id())
		}
	}
	for _, n := range rec.Aborts {
		fx.aborts = append(fx.aborts, n.id())
	}
	return fx
}

// effectsTowards returns the effects to apply when the requests between r and next are unknown. It
// assumes the strictest case: every lost registration was preempted with abort.
func (r *reservationState) effectsTowards(next *reservationState) (fx reservationEffects) {
	for _, g := range r.registrants {
		if !next.registered(g.nexus) {
			fx.addAttention(attnRegistrationsPreempted, g.nexus)
			fx.aborts = append(fx.aborts, g.nexus)
		}
	}
	// A preemption that changes the type notifies the remaining registrants, whatever the type was.
	preempted := r.kind != noReservation && next.kind != noReservation
	if r.kind != next.kind && (r.kind.shared() || preempted) {
		fx.addAttention(attnReservationsReleased, next.others(nexusID{})...)
	}
	return fx
}
