package mirror

import (
	"testing"
	"time"

	"lunar/appliance/config"
	"lunar/appliance/node/lease"
	"lunar/datapath/gate"
	"lunar/datapath/gate/machine"
)

// A handover that outlasts its limit has the healthy node fenced.
func TestHungCopyIsDroppedWithinAHandover(t *testing.T) {
	for _, slowdown := range []int{1, config.RelaxedFactor} {
		options := gate.Options{Slowdown: slowdown}
		drop := time.Duration(options.Limits().Timeout) * machine.TickInterval
		if stop := NewHost(HostDeps{Slowdown: slowdown}).stopLimit(); drop >= stop || stop >= lease.HandOverLimit {
			t.Errorf("slowdown %d: a copy is dropped after %v, and the array has %v to stop", slowdown, drop, stop)
		}
	}
}
