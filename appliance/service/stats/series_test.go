package stats

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/internal/metrics"
	"lunar/datapath/trace"
)

// useLUNs counts one command of each operation on n LUNs, each by an initiator of its own.
func useLUNs(cc *commandCounters, prefix string, n int) *metrics.Stats {
	var counts trace.Counts
	for op := range counts.Ops {
		counts.Ops[op].Times.Buckets[0] = 1
	}
	existing := &metrics.Stats{}
	for i := range n {
		name := fmt.Sprint(prefix, i)
		cc.add(trace.Key{Initiator: name, Target: name}, &counts)
		existing.EachLUN = append(existing.EachLUN, metrics.LUNStats{Target: name})
		existing.Initiators = append(existing.Initiators, metrics.InitiatorStats{Initiator: name})
	}
	return existing
}

func wantSeriesOf(t *testing.T, cc *commandCounters, n int) {
	t.Helper()
	if got, want := cc.snapshot(nil), n*int(trace.NumOps); len(got.LUNs) != want || len(got.Initiators) != want {
		t.Fatalf("%d series of LUNs and %d of initiators, want %d", len(got.LUNs), len(got.Initiators), want)
	}
}

func TestSeriesEndAfterTheirLUNsAndInitiators(t *testing.T) {
	cc, now := &commandCounters{}, time.Now()
	cc.makeSeries()
	useLUNs(cc, "deleted", 5)
	existing := useLUNs(cc, "idle", 2)
	cc.prune(&metrics.Stats{}, now)
	wantSeriesOf(t, cc, 7)
	cc.prune(existing, now.Add(seriesGrace))
	wantSeriesOf(t, cc, 2)
	cc.prune(&metrics.Stats{}, now.Add(time.Hour))
	wantSeriesOf(t, cc, 2)
}

func TestLimitOfSeriesCountsExistingLUNs(t *testing.T) {
	cc := &commandCounters{}
	cc.makeSeries()
	useLUNs(cc, "deleted", 5)
	cc.prune(useLUNs(cc, "mapped", metrics.MaxLUNSeries+1), time.Now())
	wantSeriesOf(t, cc, metrics.MaxLUNSeries)
	if cc.incomplete.Load() != 1 {
		t.Error("the incomplete scrape is not counted")
	}
	if first := cc.snapshot(nil).LUNs[0].Target; first != "mapped0" {
		t.Errorf("%s takes the place of a mapped LUN", first)
	}
}
