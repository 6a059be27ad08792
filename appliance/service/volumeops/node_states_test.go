package volumeops

import (
	"context"
	"reflect"
	"testing"

	"lunar/appliance/api"
)

// Whatever a peer answers, its row has the reason as values and as text.
func TestPeerRowHasReasonValues(t *testing.T) {
	values := api.StateReason{Causes: api.CausesNamed("Maintenance"), Alarms: []string{"a", "b"}}
	for _, c := range []struct {
		row  api.VolumeNode
		err  error
		want api.StateReason
	}{
		{api.VolumeNode{Reason: "Maintenance; a; b", StateReason: values}, nil, values},
		{api.VolumeNode{}, api.Errorf(api.NotFound, "not yet"), api.ReasonInWords("not yet")},
		{api.VolumeNode{}, context.DeadlineExceeded, api.ReasonInWords("the node does not answer")},
	} {
		got := peerRow("n2", c.row, c.err)
		if got.Node != "n2" || got.Reason != c.want.ReasonText() || !reflect.DeepEqual(got.StateReason, c.want) {
			t.Errorf("%q, %v: %+v, want %+v", c.row.Reason, c.err, got, c.want)
		}
	}
}
