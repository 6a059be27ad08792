package networks

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/node/events"
	"lunar/netft"
	"lunar/netft/detector"
)

func TestEventsDoNotGrowWithThePeers(t *testing.T) {
	var h verdictHandler
	var v netft.Verdict
	v.Time = time.Now()
	check := func(kind detector.Kind, first, want int) {
		t.Helper()
		v.Kind = kind
		for i := first; i < 63; i++ {
			v.Peer = fmt.Sprint("n", i)
			if got := h.shouldRecord(&v); got != (i < first+want) {
				t.Errorf("%v of %s: recorded is %v", kind, v.Peer, got)
			}
		}
	}
	check(detector.NodeAlive, 0, 0)
	check(detector.NetworkDown, 10, maxFailingPeers)
	check(detector.NodeLost, 0, maxFailingPeers)
	v.Time = v.Time.Add(2 * events.RateWindow)
	check(detector.NodeAlive, 0, maxFailingPeers)
	check(detector.NodeLost, 62, 1)
}
