package volumes

import (
	"testing"

	"lunar/appliance/api"
	"lunar/datapath/volume"
)

// Attachment.State would drop a reason of the data path that package api does not explain.
func TestEveryReasonIsACause(t *testing.T) {
	all := ^volume.Reason(0)
	got := api.StateReason{Causes: api.CausesNamed(all.Names()...)}
	if got.ReasonText() != all.String() || len(got.Causes) != len(api.Causes()) {
		t.Errorf("the data path has %s, the API %v", all, api.Causes())
	}
}
