package coordinator_test

import (
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A caller that takes a range for a hole skips it, or unmaps its copy.
func TestFailedLookUpReportsNoHole(t *testing.T) {
	o := scratch(t, filesystem.XFS).image(t, "a", mib)
	for name, x := range map[string]struct {
		call protocol.Call
		off  int64
	}{
		"another term":   {protocol.Call{Image: o.call.Image, Epoch: 9}, 0},
		"beyond the end": {o.call, mib},
	} {
		if mapped, _, err := o.v.Mapped(ctx, x.call, x.off); err == nil || !mapped {
			t.Errorf("%s: mapped: %v, %v", name, mapped, err)
		}
	}
}
