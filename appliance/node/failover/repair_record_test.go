package failover

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestOnlyRepairThatWroteDiscardsSnapshots(t *testing.T) {
	for name, c := range map[string]struct {
		before                 records.Volume
		wrote, overtaken, want bool
	}{
		"refused":        {},
		"wrote":          {wrote: true, want: true},
		"changed before": {before: records.Volume{ChangedUnmounted: true}, want: true},
		"resumed":        {before: records.Volume{PendingRepair: &records.PendingRepair{Epoch: 1}}, want: true},
		"overtaken":      {overtaken: true, want: true},
	} {
		r, record := c.before, repairRecord{own: records.PendingRepair{Epoch: 2}}
		if record.begin(&r); c.overtaken {
			r.PendingRepair = &records.PendingRepair{Epoch: 3}
		}
		if record.end(&r, c.wrote); r.ChangedUnmounted != c.want {
			t.Errorf("%s: ChangedUnmounted is %t", name, r.ChangedUnmounted)
		}
		if pending := r.PendingRepair != nil; pending != c.overtaken {
			t.Errorf("%s: a repair is pending: %t", name, pending)
		}
	}
}

func TestOnlyRepairOfDamageMarksSnapshots(t *testing.T) {
	for name, c := range map[string]struct {
		before, damaged, force, wrote bool
		wantMeanwhile, want           bool
	}{
		"found nothing":   {wrote: true},
		"discarded a log": {force: true, wrote: true, wantMeanwhile: true, want: true},
		"repaired":        {damaged: true, wrote: true, wantMeanwhile: true, want: true},
		"refused":         {damaged: true, wantMeanwhile: true},
		"marked before":   {before: true, wantMeanwhile: true, want: true},
	} {
		r := records.Volume{Repaired: c.before}
		record := repairRecord{own: records.PendingRepair{Epoch: 2, Force: c.force}, damaged: c.damaged}
		record.begin(&r)
		meanwhile := r.Repaired // what a successor finds if the node dies
		record.end(&r, c.wrote)
		if meanwhile != c.wantMeanwhile || r.Repaired != c.want {
			t.Errorf("%s: Repaired is %t during the repair, and %t afterwards", name, meanwhile, r.Repaired)
		}
	}
}
