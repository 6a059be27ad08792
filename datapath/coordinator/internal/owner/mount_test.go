package owner

import "testing"

func TestRepairEvidence(t *testing.T) {
	t.Parallel()
	type verdict struct{ excluded, shown, digestsVoid bool }
	for name, c := range map[string]struct {
		repairEvidence
		want verdict
	}{
		"handover":                {repairEvidence{markerIntact: true, endedCleanly: true}, verdict{excluded: true}},
		"crash":                   {repairEvidence{markerIntact: true}, verdict{excluded: true}},
		"volume without a marker": {repairEvidence{}, verdict{}},
		"manual repair":           {repairEvidence{markersShow: true, endedCleanly: true}, verdict{shown: true}},
		"older manual repair":     {repairEvidence{markersShow: true}, verdict{shown: true}},
		"repair after a handover": {repairEvidence{reported: true, endedCleanly: true}, verdict{shown: true}},
		"repair after a crash":    {repairEvidence{reported: true}, verdict{shown: true, digestsVoid: true}},
		"discarded log": {
			repairEvidence{logDiscarded: true, endedCleanly: true}, verdict{shown: true, digestsVoid: true},
		},
		"interrupted forced repair": {
			repairEvidence{reported: true, logDiscarded: true, markerIntact: true, endedCleanly: true},
			verdict{shown: true, digestsVoid: true},
		},
		"new UUID after a handover": {
			repairEvidence{logDiscarded: true, markerIntact: true, endedCleanly: true}, verdict{shown: true},
		},
		"new UUID after a crash": {
			repairEvidence{logDiscarded: true, markerIntact: true}, verdict{shown: true, digestsVoid: true},
		},
	} {
		if got := (verdict{c.excludesRepair(), c.showsRepair(), c.voidsDigests()}); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}
