package netconfig

import (
	"errors"

	"lunar/appliance/api"
	"lunar/appliance/internal/oldwording"
)

// rollbackCause says why a change is rolled back.
type rollbackCause struct {
	text      string
	requested bool // by an administrator, so it is no fault
}

// Faults is what an administrator may not know about a machine's network.
type Faults struct {
	RolledBack *api.NetworkRollback `json:"rolledBack,omitempty"` // the latest change, unless it was canceled
	NotApplied string               `json:"notApplied,omitempty"` // why the confirmed settings are not in effect
}

func (m *Manager) faults(appliance bool) (Faults, error) {
	if !appliance {
		return Faults{}, nil
	}
	s, err := m.load()
	if errors.Is(err, errNotConfigured) {
		return Faults{}, nil
	}
	if err != nil {
		return Faults{}, err
	}
	var faults Faults
	if s.Trial == nil { // a trial that fails is about to be rolled back
		faults.NotApplied = s.Problem
	}
	// Until 0.10: 0.8 has stored only the reason.
	if r := s.RolledBack; r != nil && !s.RollbackRequested && !oldwording.RollbackRequested(r.Reason) {
		faults.RolledBack = r
	}
	return faults, nil
}
