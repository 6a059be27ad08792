package scsi

import "slices"

// reservationAction is a service action of PERSISTENT RESERVE OUT (SPC-4 §6.16.2).
type reservationAction uint8

const (
	actionRegister        reservationAction = 0
	actionReserve         reservationAction = 1
	actionRelease         reservationAction = 2
	actionClear           reservationAction = 3
	actionPreempt         reservationAction = 4
	actionPreemptAbort    reservationAction = 5
	actionRegisterIgnore  reservationAction = 6
	actionRegisterAndMove reservationAction = 7
)

// reservationRequest is a parsed PERSISTENT RESERVE OUT command.
type reservationRequest struct {
	action    reservationAction
	nexus     nexusID // the sender
	kind      reservationType
	key       uint64 // RESERVATION KEY
	actionKey uint64 // SERVICE ACTION RESERVATION KEY
	persist   bool   // APTPL

	ports []uint16  // with ALL_TG_PT: every target port of the device
	named []nexusID // with SPEC_I_PT: the other I_T nexuses to register

	destination nexusID // REGISTER AND MOVE
	unregister  bool    // REGISTER AND MOVE: UNREG
}

// nexusAttention is a unit attention condition for one I_T nexus.
type nexusAttention struct {
	nexus nexusID
	kind  attentionKind
}

// reservationEffects lists what the device server has to do for a state change before GOOD.
type reservationEffects struct {
	attentions []nexusAttention
	aborts     []nexusID // the nexuses whose tasks are aborted
	save       bool      // the new state goes to the ReservationStore
}

func (e *reservationEffects) addAttention(about attentionKind, nexuses ...nexusID) {
	for _, n := range nexuses {
		e.attentions = append(e.attentions, nexusAttention{nexus: n, kind: about})
	}
}

// commandResult is a status with its sense data. The zero value is GOOD.
type commandResult struct {
	status Status
	sense  senseData
}

var reservationConflict = commandResult{status: ReservationConflict}

func senseResult(s senseData) commandResult { return commandResult{status: CheckCondition, sense: s} }

// reservationStep changes the state in place.
type reservationStep func(r *reservationState, o *reservationRequest) (reservationEffects, commandResult)

// reservationSteps has, per service action, the step and whether PRGENERATION counts it.
var reservationSteps = map[reservationAction]struct {
	step   reservationStep
	counts bool
}{
	actionRegister:        {(*reservationState).register, true},
	actionRegisterIgnore:  {(*reservationState).register, true},
	actionReserve:         {(*reservationState).reserve, false},
	actionRelease:         {(*reservationState).release, false},
	actionClear:           {(*reservationState).clear, true},
	actionPreempt:         {(*reservationState).preempt, true},
	actionPreemptAbort:    {(*reservationState).preempt, true},
	actionRegisterAndMove: {(*reservationState).move, true},
}

// apply processes one request and returns the next state. If the result is not GOOD, it returns r
// itself and no effects.
func (r *reservationState) apply(o *reservationRequest) (*reservationState, reservationEffects, commandResult) {
	s, ok := reservationSteps[o.action]
	if !ok {
		return r, reservationEffects{}, senseResult(senseInvalidField.atBit(1, 4))
	}
	if r.reserved6 || !r.authorises(o) {
		return r, reservationEffects{}, reservationConflict
	}
	next := r.clone()
	fx, v := s.step(next, o)
	if v.status != Good {
		return r, reservationEffects{}, v
	}
	if s.counts {
		next.generation++
		next.marks.SinceAbort++
	}
	if len(fx.aborts) > 0 {
		next.marks.SinceAbort = 0
	}
	fx.save = r.persist || next.persist
	return next, fx, v
}

// authorises checks the RESERVATION KEY: it must be the sender's, and zero for a REGISTER of a
// nexus that is not registered yet.
func (r *reservationState) authorises(o *reservationRequest) bool {
	if o.action == actionRegisterIgnore {
		return true
	}
	if !r.registered(o.nexus) {
		return o.action == actionRegister && o.key == 0
	}
	return r.key(o.nexus) == o.key
}

// register handles REGISTER and REGISTER AND IGNORE EXISTING KEY (SPC-4 §5.13.7).
func (r *reservationState) register(o *reservationRequest) (fx reservationEffects, v commandResult) {
	if v := r.checkNamed(o); v.status != Good {
		return fx, v
	}
	for _, n := range o.registering() {
		if o.action == actionRegister && n != o.nexus && r.registered(n) && r.key(n) != o.key {
			return fx, reservationConflict
		}
		if o.actionKey != 0 {
			r.set(n, o.actionKey)
		} else {
			fx.addAttention(attnReservationsReleased, r.unregister(n)...)
		}
	}
	if len(r.registrants) > maxRegistrants {
		return fx, senseResult(senseNoResources)
	}
	r.persist = o.persist
	fx.attentions = slices.DeleteFunc(fx.attentions, func(n nexusAttention) bool {
		return n.nexus == o.nexus || !r.registered(n.nexus)
	})
	return fx, v
}

// checkNamed refuses SPEC_I_PT from a registered nexus, and naming one that is registered.
func (r *reservationState) checkNamed(o *reservationRequest) commandResult {
	if len(o.named) == 0 {
		return commandResult{}
	}
	if r.registered(o.nexus) || slices.ContainsFunc(o.named, r.registered) {
		return senseResult(senseInvalidParameter.inListBit(20, 3))
	}
	return commandResult{}
}

// registering lists the nexuses that a registration is for: the sender, with ALL_TG_PT on every
// port, and those that SPEC_I_PT names.
func (o *reservationRequest) registering() []nexusID {
	all := []nexusID{o.nexus}
	for _, n := range append(slices.Clone(o.named), o.nexus) {
		all = append(all, n)
		for _, port := range o.ports {
			all = append(all, nexusID{initiator: n.initiator, target: n.target, port: port})
		}
	}
	slices.SortFunc(all, nexusID.compare)
	return slices.Compact(all)
}

// unregister removes n, and the reservation if n was its last holder. It returns the nexuses to
// notify of the end of a shared reservation (SPC-4 §5.13.11.3).
func (r *reservationState) unregister(n nexusID) (notify []nexusID) {
	held := r.holds(n)
	r.drop(n)
	if !held || r.kind.allRegistrants() && len(r.registrants) > 0 {
		return nil
	}
	shared := r.kind.shared()
	r.clearReservation()
	if !shared {
		return nil
	}
	return r.others(n)
}

// others lists the registered nexuses but n.
func (r *reservationState) others(n nexusID) (list []nexusID) {
	for _, g := range r.registrants {
		if g.nexus != n {
			list = append(list, g.nexus)
		}
	}
	return list
}

// reserve handles RESERVE (SPC-4 §5.13.9).
func (r *reservationState) reserve(o *reservationRequest) (fx reservationEffects, v commandResult) {
	switch {
	case r.kind == noReservation:
		r.setReservation(o.nexus, o.kind)
	case !r.holds(o.nexus) || r.kind != o.kind:
		return fx, reservationConflict
	}
	return fx, v
}

// release handles RELEASE (SPC-4 §5.13.11.2).
func (r *reservationState) release(o *reservationRequest) (fx reservationEffects, v commandResult) {
	if !r.holds(o.nexus) {
		return fx, v
	}
	if r.kind != o.kind {
		return fx, senseResult(senseInvalidRelease)
	}
	if r.kind.shared() {
		fx.addAttention(attnReservationsReleased, r.others(o.nexus)...)
	}
	r.clearReservation()
	return fx, v
}

// clear handles CLEAR (SPC-4 §5.13.11.6).
func (r *reservationState) clear(o *reservationRequest) (fx reservationEffects, v commandResult) {
	fx.addAttention(attnReservationsPreempted, r.others(o.nexus)...)
	r.registrants = nil
	r.clearReservation()
	return fx, v
}

// preempt handles PREEMPT and PREEMPT AND ABORT (SPC-4 §5.13.11.4 and §5.13.11.5).
func (r *reservationState) preempt(o *reservationRequest) (fx reservationEffects, v commandResult) {
	switch {
	case r.kind.allRegistrants() && o.actionKey == 0:
		fx = r.preemptReservation(o, func(registrant) bool { return true })
	case o.actionKey == 0:
		return fx, senseResult(senseInvalidParameter.inList(8))
	case !r.hasKey(o.actionKey):
		return fx, reservationConflict
	case r.kind != noReservation && !r.kind.allRegistrants() && r.reservationKey() == o.actionKey:
		fx = r.preemptReservation(o, func(g registrant) bool { return g.key == o.actionKey })
	default:
		fx = r.preemptRegistrations(o)
	}
	if o.action == actionPreempt {
		fx.aborts = nil
	}
	return fx, v
}

// preemptReservation takes the reservation over and removes the victims' registrations, never the
// sender's. If the type changes, the remaining registrants are notified.
func (r *reservationState) preemptReservation(o *reservationRequest, victim func(registrant) bool) (fx reservationEffects) {
	lost := r.dropWhere(func(g registrant) bool { return g.nexus != o.nexus && victim(g) })
	fx.aborts = lost
	fx.addAttention(attnRegistrationsPreempted, lost...)
	if r.kind != o.kind {
		fx.addAttention(attnReservationsReleased, r.others(o.nexus)...)
	}
	r.setReservation(o.nexus, o.kind)
	return fx
}

// preemptRegistrations removes every registration with the key, the sender's too if it has it.
func (r *reservationState) preemptRegistrations(o *reservationRequest) (fx reservationEffects) {
	lost := r.dropWhere(func(g registrant) bool { return g.key == o.actionKey })
	if len(r.registrants) == 0 {
		r.clearReservation()
	}
	lost = slices.DeleteFunc(lost, func(n nexusID) bool { return n == o.nexus })
	fx.aborts = lost
	fx.addAttention(attnRegistrationsPreempted, lost...)
	return fx
}

// move handles REGISTER AND MOVE (SPC-4 §5.13.8).
func (r *reservationState) move(o *reservationRequest) (fx reservationEffects, v commandResult) {
	switch {
	case !r.holds(o.nexus) || r.kind.allRegistrants():
		return fx, reservationConflict
	case o.actionKey == 0:
		return fx, senseResult(senseInvalidParameter.inList(8))
	case o.destination == o.nexus:
		return fx, senseResult(senseInvalidParameter.inList(24))
	}
	r.set(o.destination, o.actionKey)
	r.setReservation(o.destination, r.kind)
	if o.unregister {
		r.drop(o.nexus)
	}
	if len(r.registrants) > maxRegistrants {
		return fx, senseResult(senseNoResources)
	}
	r.persist = o.persist
	return fx, v
}

// reserve6 handles RESERVE(6) of SPC-2 §7.21, with the exceptions of SPC-4 §5.13.3 (CRH): it
// succeeds without effect for a nexus that the persistent reservation admits, and conflicts with
// every other registration.
func (r *reservationState) reserve6(n nexusID) (*reservationState, commandResult) {
	switch {
	case r.compatible6(n):
		return r, commandResult{}
	case len(r.registrants) > 0 || r.reserved6 && r.holder6 != n:
		return r, reservationConflict
	}
	next := r.clone()
	next.reserved6, next.holder6 = true, n
	return next, commandResult{}
}

// release6 handles RELEASE(6); it does nothing for a nexus that holds no such reservation.
func (r *reservationState) release6(n nexusID) (*reservationState, commandResult) {
	switch {
	case r.compatible6(n):
		return r, commandResult{}
	case len(r.registrants) > 0:
		return r, reservationConflict
	case r.reserved6 && r.holder6 == n:
		return r.without6(), commandResult{}
	}
	return r, commandResult{}
}

func (r *reservationState) compatible6(n nexusID) bool { return r.kind != noReservation && r.admits(n) }

// nexusLost drops the RESERVE(6) reservation of n; registrations outlive the nexus.
func (r *reservationState) nexusLost(n nexusID) *reservationState {
	if !r.reserved6 || r.holder6 != n {
		return r
	}
	return r.without6()
}

// reset applies a logical unit reset, which releases only RESERVE(6) (SPC-4 §5.13.1).
func (r *reservationState) reset() *reservationState {
	if !r.reserved6 {
		return r
	}
	return r.without6()
}

func (r *reservationState) without6() *reservationState {
	next := r.clone()
	next.reserved6, next.holder6 = false, nexusID{}
	return next
}
