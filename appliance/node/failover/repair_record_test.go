package failover

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestOnlyRepairThatWroteLeavesSnapshotsUnverified(t *testing.T) {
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

func TestOnlyRepairThatWroteMarksSnapshots(t *testing.T) {
	for name, c := range map[string]struct{ before, wrote, want bool }{
		"repaired":      {wrote: true, want: true},
		"refused":       {},
		"marked before": {before: true, want: true},
	} {
		r := records.Volume{Repaired: c.before}
		record := repairRecord{own: records.PendingRepair{Epoch: 2}}
		record.begin(&r)
		meanwhile := r.Repaired // what a successor finds if the node dies
		record.end(&r, c.wrote)
		if !meanwhile || r.Repaired != c.want {
			t.Errorf("%s: Repaired is %t during the repair, and %t afterwards", name, meanwhile, r.Repaired)
		}
	}
}

func TestOnlyRepairThatWroteClearsDamage(t *testing.T) {
	for _, wrote := range []bool{false, true} {
		r := records.Volume{DamageFound: true, PendingRepair: &records.PendingRepair{Epoch: 1}}
		record := repairRecord{own: records.PendingRepair{Epoch: 2}}
		record.begin(&r)
		if record.end(&r, wrote); r.DamageFound == wrote {
			t.Errorf("the repair wrote: %t, DamageFound: %t", wrote, r.DamageFound)
		}
	}
}
