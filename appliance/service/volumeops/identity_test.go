package volumeops

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestIdentify(t *testing.T) {
	v := records.Volume{ID: "v", Name: "V", WWID: "w", UUID: "u"}
	live, ejected := []records.Volume{v}, []records.VolumeHistory{{Last: v, Retired: []string{"old"}}}
	clone := records.VolumeHistory{Last: records.Volume{ID: "c", Name: "C", WWID: "x", UUID: "u"}}
	both := append([]records.VolumeHistory{clone}, ejected...)
	const path, multipath = "naa.600a0980000000000000000000000001", "mpath-3600a0980000000000000000000000001"
	left := []records.VolumeHistory{{Last: v, Retired: []string{path}}}
	back := []records.VolumeHistory{{Last: records.Volume{ID: "v", WWID: multipath, UUID: "u"}, Retired: []string{path}}}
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
		"clone that was refreshed":  {diskFacts{wwid: "x", uuid: "u", labelID: "v", histories: both}, "c", ""},
		"replaced, by multipath":    {diskFacts{wwid: multipath, uuid: "u", labelID: "v", histories: left}, "", "V"},
		"replaced, and taken back":  {diskFacts{wwid: path, uuid: "u", labelID: "v", histories: back}, "v", ""},
	} {
		if got := c.facts.identify(); got.id != c.id || got.notOf != c.notOf {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
