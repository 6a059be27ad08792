package reconcile

import (
	"testing"

	"lunar/appliance/api"
)

// A pause is logged only if it lasts for two polls.
func TestBriefPauseIsNotLogged(t *testing.T) {
	var logger stateLogger
	direct, paused := loggedState{state: api.Direct, direct: true}, loggedState{state: api.Paused, direct: true}
	for i, row := range []struct {
		now     loggedState
		changed bool
	}{{direct, true}, {direct, false}, {paused, false}, {direct, false}, {paused, false}, {paused, true}, {paused, false}, {direct, true}} {
		if _, first, changed := logger.update("v", row.now); changed != row.changed || changed && first != (i == 0) {
			t.Errorf("%d: %t, first %t", i, changed, first)
		}
	}
}
