package scsi

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// maxWaitingChanges bounds the commands of one unit that wait while another changes its
// reservations; one more is answered BUSY.
const maxWaitingChanges = 256

// unitReservations holds the reservation state of a logical unit. Commands that change it run one
// at a time, across lanes; every other command only reads the published state.
type unitReservations struct {
	state  atomic.Pointer[reservationState] // nil: none yet
	stored atomic.Pointer[storedChange]     // the latest; nil: none yet

	mu       sync.Mutex // guards restored, changing, waiting and every Store to state
	restored bool
	changing bool
	waiting  []waitingChange
}

type waitingChange struct {
	c   *Command
	run commandHandler
}

var noReservations = &reservationState{}

func (u *unitReservations) load() *reservationState {
	if s := u.state.Load(); s != nil {
		return s
	}
	return noReservations
}

// update replaces the state with the result of change.
func (u *unitReservations) update(change func(*reservationState) *reservationState) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.state.Store(change(u.load()))
}

// publish makes next the current state and returns true, unless a newer record is already applied.
// A record without mode parameters, as an older release saves it, keeps the current ones.
func (u *unitReservations) publish(next *reservationState) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := u.load()
	if next.revision < now.revision {
		return false
	}
	if next.modes == nil && now.modes != nil {
		next = next.clone()
		next.modes = now.modes
	}
	u.state.Store(next)
	return true
}

// publish makes next the unit's state. If the mode parameters change, it raises a unit attention
// for every I_T nexus other than by.
func (lu *LogicalUnit) publish(next *reservationState, by *itlNexus) bool {
	before := *lu.modes()
	if !lu.reservations.publish(next) {
		return false
	}
	if *lu.modes() != before {
		lu.raiseAttention(attnModeChanged, except(by))
	}
	return true
}

// conflicts reports whether another I_T nexus's reservation refuses c.
func (u *unitReservations) conflicts(c *Command) bool {
	s := u.state.Load()
	return s != nil && s.conflicts(c.itl.id(), c.spec.class, c.spec.has(passReserve6))
}

// id returns the identity of the I_T nexus. It is safe on any goroutine.
func (it *itlNexus) id() nexusID {
	return nexusID{initiator: it.nexus.initiator, target: it.nexus.target.name, port: it.nexus.port}
}

// restoreReservations loads the saved state when the unit is first mapped.
func (lu *LogicalUnit) restoreReservations(o ReservationOptions) error {
	u := &lu.reservations
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.restored || o.Store == nil || lu.opts.Absent {
		return nil
	}
	saved, err := o.Store.Load(lu.storeName())
	if err != nil {
		return fmt.Errorf("load reservations of %s: %w", lu.storeName(), err)
	}
	s, err := restoreReservations(saved)
	if err != nil {
		return fmt.Errorf("load reservations of %s: %w", lu.storeName(), err)
	}
	u.state.Store(s)
	u.restored = true
	lu.followedSince.Store(arrivalClock.Add(1))
	return nil
}

func (lu *LogicalUnit) storeName() string { return "naa." + hex.EncodeToString(lu.opts.NAA) }

// nexusLost is called when an I_T_L nexus ends: a RESERVE(6) reservation of it is released.
func (lu *LogicalUnit) nexusLost(it *itlNexus) {
	lu.reservations.update(func(r *reservationState) *reservationState { return r.nexusLost(it.id()) })
}

// reservationReset is called at a logical unit reset: a RESERVE(6) reservation is released. It runs on a
// lane, so it must not wait for the mutex of a unit that is loading its record, and that has no reservation yet.
func (lu *LogicalUnit) reservationReset() {
	if lu.reservations.load().reserved6 {
		lu.reservations.update((*reservationState).reset)
	}
}

// runExclusive runs a command that changes the reservation state as soon as no other one does. The
// command has to call endExclusive.
func (lu *LogicalUnit) runExclusive(c *Command, run commandHandler) {
	u := &lu.reservations
	u.mu.Lock()
	switch {
	case !u.changing:
		u.changing = true
		u.mu.Unlock()
		run(c)
	case len(u.waiting) >= maxWaitingChanges:
		u.mu.Unlock()
		c.rejectStatus(Busy)
	default:
		u.waiting = append(u.waiting, waitingChange{c, run})
		u.mu.Unlock()
	}
}

// endExclusive starts the command that has waited longest, and completes those that were aborted
// while they waited. here is the caller's lane.
func (lu *LogicalUnit) endExclusive(here int) {
	u := &lu.reservations
	u.mu.Lock()
	if len(u.waiting) == 0 {
		u.changing = false
		u.mu.Unlock()
		return
	}
	next := u.waiting[0]
	u.waiting = slices.Delete(u.waiting, 0, 1)
	u.mu.Unlock()
	next.c.target.onLane(here, next.c.Lane, func() {
		if next.c.aborted {
			lane := next.c.Lane
			next.c.complete()
			lu.endExclusive(lane)
			return
		}
		next.run(next.c)
	})
}

// maxSaveTries bounds how often a command is reapplied because other servers changed the unit's
// record first. After that it ends with BUSY.
const maxSaveTries = 16

// applyRequest runs under runExclusive. It saves and publishes the new state, raises the unit
// attentions, aborts tasks and returns GOOD. It calls endExclusive before it waits for the aborted
// tasks, because one of them may be queued in runExclusive.
func (lu *LogicalUnit) applyRequest(c *Command, o *reservationRequest) {
	lu.applyChange(c, func(r *reservationState) (*reservationState, reservationEffects, commandResult) { return r.apply(o) })
}

// stateChange derives the next state from r, like reservationState.apply. It may be retried.
type stateChange func(r *reservationState) (*reservationState, reservationEffects, commandResult)

// applyChange works like applyRequest for any stateChange.
func (lu *LogicalUnit) applyChange(c *Command, change stateChange) {
	lu.tryChange(c, change, maxSaveTries)
}

func (lu *LogicalUnit) tryChange(c *Command, change stateChange, tries int) {
	before := lu.reservations.load()
	next, fx, v := change(before)
	store := c.target.opts.Reservations.Store
	if v.status != Good || store == nil || !fx.save && !lu.opts.Shared {
		lu.finishChange(c, next, fx, v)
		return
	}
	target, lane := c.target, c.Lane
	save := RecordChange{
		Unit: lu.storeName(), Record: lu.recordOf(next, &fx).encodeFor(store), After: next.revision,
		Source: lu, Aborts: lu.opts.Shared && len(fx.aborts) > 0, Registers: next.addsTo(before), Preempts: fx.preempts(),
	}
	next.compact = Saved{Record: save.Record}.IsCompact()
	save.Stored = func(revision int64) {
		own := &storedChange{state: *next, fx: fx}
		own.state.revision = revision
		lu.reservations.stored.Store(own)
	}
	done := func(revision int64, err error) {
		target.onLane(offLane, lane, func() {
			next.revision = revision // next is not published yet
			lu.saveDone(c, change, saveResult{next, fx, err}, tries-1)
		})
	}
	if resets, ok := store.(ResetStore); ok {
		resets.SaveChange(lane, save, done)
	} else {
		store.Save(lane, save.Unit, save.Record, save.After, done)
	}
}

// saveResult is the result of one ReservationStore.Save.
type saveResult struct {
	next *reservationState
	fx   reservationEffects
	err  error
}

func (lu *LogicalUnit) saveDone(c *Command, change stateChange, out saveResult, tries int) {
	switch {
	case out.err == nil:
		lu.finishChange(c, out.next, out.fx, commandResult{})
	case errors.Is(out.err, ErrNoRegistrationSpace):
		lu.endExclusive(c.Lane)
		c.reject(senseNoResources)
	case !errors.Is(out.err, ErrRecordChanged):
		lu.endExclusive(c.Lane)
		c.rejectError(out.err)
	case c.aborted: // another save would wait for servers that wait for their own aborted commands
		lu.endExclusive(c.Lane)
		c.complete()
	case tries > 0:
		lu.tryChange(c, change, tries)
	default:
		lu.endExclusive(c.Lane)
		c.rejectStatus(Busy)
	}
}

func (lu *LogicalUnit) recordOf(r *reservationState, fx *reservationEffects) *reservationRecord {
	if lu.opts.Shared {
		return r.sharedRecord(fx)
	}
	return r.record()
}

// offLane is the lane number of a caller that does not run on a lane.
const offLane = -1

func (lu *LogicalUnit) finishChange(c *Command, next *reservationState, fx reservationEffects, v commandResult) {
	if v.status == Good {
		lu.publish(next, c.itl)
		lu.notify(fx.attentions)
	}
	lu.endExclusive(c.Lane)
	if len(fx.aborts) == 0 {
		c.completeWith(v)
		return
	}
	target, lane := c.target, c.Lane
	lu.abortTasks(c.Nexus, lane, true, lu.preempted(fx.aborts), func(here int) {
		target.onLane(here, lane, c.good)
	})
}

func (lu *LogicalUnit) notify(notices []nexusAttention) {
	notified := make(map[nexusAttention]bool, len(notices))
	kinds := map[attentionKind]bool{}
	for _, n := range notices {
		notified[n] = true
		kinds[n.kind] = true
	}
	for kind := range kinds {
		lu.raiseAttention(kind, func(it *itlNexus) bool { return notified[nexusAttention{it.id(), kind}] })
	}
}

// completeWith completes the command with v.
func (c *Command) completeWith(v commandResult) {
	switch v.status {
	case Good:
		c.good()
	case CheckCondition:
		c.reject(v.sense)
	default:
		c.rejectStatus(v.status)
	}
}
