package netconfig

import (
	"errors"

	"lunar/appliance/api"
)

// The reasons of rollbacks that an administrator requested.
const (
	reasonCanceled = "an administrator canceled the change"
	reasonScreen   = "the settings were changed on the machine's screen"
)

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
	if r := s.RolledBack; r != nil && r.Reason != reasonCanceled && r.Reason != reasonScreen {
		faults.RolledBack = r
	}
	return faults, nil
}
