package fence

import "lunar/datapath/device"

// registrationState is the state machine that registers a node's own key. It checks the admission
// before and after registering, so that an eviction in between is noticed before any write.
type registrationState struct {
	own        device.ReservationKey
	todo       stepKind
	registered bool // the command was sent at least once
	confirmed  bool // the key was seen on the LUN
	final      bool // admitted, refused or fenced
}

func newRegistrationState(own device.ReservationKey) *registrationState {
	return &registrationState{own: own, todo: stepCheckAdmission}
}

func (m *registrationState) next() stepKind { return m.todo }

// onAdmission takes the result of stepCheckAdmission. After an error the check stays due, unless
// the node has registered: then it unregisters.
func (m *registrationState) onAdmission(admitted bool, err error) {
	switch {
	case err != nil && !m.registered:
		m.todo = stepCheckAdmission
	case (err != nil || !admitted) && m.registered:
		m.todo = stepUnregister
	case !admitted:
		m.end(stepRefused)
	case m.registered:
		m.end(stepAdmitted)
	default:
		m.todo = stepRegister
	}
}

// onRead takes the result of stepRead.
func (m *registrationState) onRead(s lunState) {
	switch {
	case !s.keys.Has(m.own) && m.confirmed:
		m.end(stepFenced)
	case !s.keys.Has(m.own):
		m.todo = stepUnregister // either removed at once or never registered
	case s.held.Type != reservationType:
		m.confirmed, m.todo = true, stepReserve
	default:
		m.confirmed, m.todo = true, stepCheckAdmission
	}
}

// done takes the result of any other step.
func (m *registrationState) done(err error) {
	switch m.todo {
	case stepRegister:
		if m.registered = true; err != nil {
			m.todo = stepUnregister
			return
		}
		m.todo = stepRead
	case stepReserve:
		m.todo = stepRead
	case stepUnregister:
		m.end(stepRefused)
	}
}

func (m *registrationState) end(how stepKind) { m.todo, m.final = how, true }
