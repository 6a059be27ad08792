package volumes

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/mirror"
	"lunar/datapath/volume"
)

// Attachment.State would drop a reason of the data path that package api does not explain.
func TestEveryReasonIsACause(t *testing.T) {
	all := ^volume.Reason(0)
	got := api.StateReason{Causes: api.CausesNamed(all.Names()...)}
	const onlyInAPI = 1 // CauseMirror
	if got.ReasonText() != all.String() || len(got.Causes)+onlyInAPI != len(api.Causes()) {
		t.Errorf("the data path has %s, the API %v", all, api.Causes())
	}
}

func TestAMirrorHasNoLostPath(t *testing.T) {
	att := &Attachment{Mirror: &mirror.Keeper{}}
	got := api.StateReason{Causes: api.CausesNamed(att.causeNames(volume.NoDiskConnectivity | volume.Backup)...)}
	if got.ReasonText() != "Mirror,Backup" {
		t.Errorf("the causes are %s", got.ReasonText())
	}
}
