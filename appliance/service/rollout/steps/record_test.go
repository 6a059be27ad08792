package steps

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestCanceledUnsignedUpdateStaysCanceled(t *testing.T) {
	for state, want := range map[string]string{Canceled: Canceled, Stopped: Running} {
		r, err := Resume(records.Rollout{ID: "id", State: state, AllowUnsigned: true})
		if r.State != want || (err == nil) != (want == Running) {
			t.Errorf("%s became %s: %v", state, r.State, err)
		}
	}
}
