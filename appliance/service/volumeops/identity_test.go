package volumeops

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestIdentify(t *testing.T) {
	v := records.Volume{ID: "v", Name: "V", WWID: "w", UUID: "u"}
	live, ejected := []records.Volume{v}, []records.VolumeHistory{{Last: v, Retired: []string{"old"}}}
	derived := records.DeriveVolumeID("n")
	for name, c := range map[string]struct {
		facts     diskFacts
		id, notOf string
	}{
		"blank":                     {diskFacts{wwid: "w", histories: ejected}, "", ""},
		"new":                       {diskFacts{wwid: "x", uuid: "n"}, derived, ""},
		"formatted anew":            {diskFacts{wwid: "w", uuid: "n", histories: ejected}, derived, ""},
		"from another cluster":      {diskFacts{wwid: "x", uuid: "n", labelID: "l"}, "l", ""},
		"returns without a label":   {diskFacts{wwid: "w", uuid: "u", histories: ejected}, "v", ""},
		"returns relabelled":        {diskFacts{wwid: "w", uuid: "u", labelID: "l", histories: ejected}, "v", ""},
		"moved to another LUN":      {diskFacts{wwid: "x", uuid: "u", labelID: "v", histories: ejected}, "v", ""},
		"clone":                     {diskFacts{wwid: "x", uuid: "u", labelID: "v", volumes: live}, "", "V"},
		"clone without a label":     {diskFacts{wwid: "x", uuid: "u", volumes: live}, "", "V"},
		"clone with its own label":  {diskFacts{wwid: "x", uuid: "u", labelID: "l", histories: ejected}, "l", ""},
		"replaced by a blank disk":  {diskFacts{wwid: "x", uuid: "n", labelID: "v", histories: ejected}, "", "V"},
		"replaced by a copy of its": {diskFacts{wwid: "old", uuid: "u", labelID: "v", histories: ejected}, "", "V"},
	} {
		if got := c.facts.identify(); got.id != c.id || got.notOf != c.notOf {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
