package gate

import "lunar/datapath/gate/machine"

// Status describes the gate of a copy that has a leg.
type Status struct {
	Copy string
	Leg  string // the path of its nbd device
	machine.Status
	// Detail is the error behind Cause, if there was one.
	Detail string
}

// announcedStatus has the parts of a Status on which Drop and Remove depend.
type announcedStatus struct {
	state   machine.State
	covered bool
}

// Status describes the gates.
func (a *Array) Status() (gates []Status) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, g := range a.gates {
		if g == nil || g.leg == nil {
			continue
		}
		s := Status{Copy: g.name, Leg: g.leg.path, Status: a.machine.Status(g.number)}
		if s.State != machine.Working {
			s.Detail = g.detail
		}
		gates = append(gates, s)
	}
	a.announce() // so that Remove knows what the caller has seen
	return gates
}

// announce closes changed if a gate has changed. It is not on the path of a request; the next tick makes up for that.
func (a *Array) announce() {
	for _, g := range a.gates {
		if g == nil || g.leg == nil {
			continue
		}
		s := a.machine.Status(g.number)
		now := announcedStatus{s.State, s.Covered}
		if s.State == machine.Working {
			g.detail = ""
		}
		if now != g.announced {
			g.announced = now
			a.wake()
		}
	}
}

func (a *Array) wake() {
	close(a.changed)
	a.changed = make(chan struct{})
}
