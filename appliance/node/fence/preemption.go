package fence

import (
	"slices"

	"lunar/datapath/device"
)

// reservationType is used on every volume. A Registrants Only reservation would end with its
// holder, and then any node could write.
const reservationType = device.WriteExclusiveAllRegistrants

// stepKind is the step that a state machine requests next.
type stepKind uint8

const (
	stepRead           stepKind = iota // READ KEYS and READ RESERVATION
	stepReserve                        // make the reservation
	stepPreempt                        // PREEMPT AND ABORT target
	stepDrain                          // wait for commands that may not have been aborted
	stepProven                         // the victim cannot write
	stepFenced                         // this node itself is fenced
	stepCheckAdmission                 // read the admission, linearizably
	stepRegister                       // register the own key on all paths
	stepUnregister                     // remove that key
	stepAdmitted                       // this node may use the device
	stepRefused                        // it may not
)

// lunState is the result of READ KEYS and READ RESERVATION.
type lunState struct {
	keys device.Registrations
	held device.Reservation
}

// keyFilter reports whether a key must be removed.
type keyFilter func(device.ReservationKey) bool

// preemptionState is the state machine that fences one victim. Only reading the LUN proves that a
// key is gone. A successful preempt proves only that the victim's commands were aborted.
type preemptionState struct {
	own     device.ReservationKey
	match   keyFilter
	todo    stepKind
	target  device.ReservationKey          // of stepPreempt
	aborted map[device.ReservationKey]bool // for each key found, whether its preempt succeeded
	drained bool
}

func newPreemptionState(own device.ReservationKey, m keyFilter) *preemptionState {
	return &preemptionState{own: own, match: m, todo: stepRead, aborted: map[device.ReservationKey]bool{}}
}

// next returns the step that is due.
func (p *preemptionState) next() stepKind { return p.todo }

// onRead takes the result of stepRead.
func (p *preemptionState) onRead(s lunState) {
	at := slices.IndexFunc(s.keys.Keys, func(k device.ReservationKey) bool { return k != p.own && p.match(k) })
	switch {
	case !s.keys.Has(p.own):
		p.todo = stepFenced
	case s.held.Type != reservationType:
		p.todo = stepReserve
	case at >= 0:
		p.todo, p.target = stepPreempt, s.keys.Keys[at]
		p.aborted[p.target], p.drained = false, false
	case p.allAborted() || p.drained:
		p.todo = stepProven
	default:
		p.todo = stepDrain
	}
}

// allAborted reports whether keys were found and each was preempted successfully. A key that was
// already gone may have left commands running.
func (p *preemptionState) allAborted() bool {
	for _, ended := range p.aborted {
		if !ended {
			return false
		}
	}
	return len(p.aborted) > 0
}

// done takes the result of any other step, and schedules another read.
func (p *preemptionState) done(err error) {
	switch p.todo {
	case stepPreempt:
		p.aborted[p.target] = err == nil
	case stepDrain:
		p.drained = err == nil
	}
	p.todo = stepRead
}
