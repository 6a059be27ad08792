package events

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestEventHasValuesOnlyForCauses(t *testing.T) {
	for stored, want := range map[string]string{"Backup,Fenced; it shrank": "Backup,Fenced; it shrank", "drained": ""} {
		if e := ToAPI(records.Event{Reason: stored}); e.Reason != stored || e.ReasonText() != want {
			t.Errorf("%q gives %+v", stored, e)
		}
	}
}
