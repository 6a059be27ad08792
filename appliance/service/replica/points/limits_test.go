package points

import (
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/setup"
)

func TestLimitsReachOnlyThePointsImages(t *testing.T) {
	m := &pointManifest{Setup: &setup.Description{Limits: map[string]records.IOLimit{
		"": {IOPS: 1}, "d/": {IOPS: 2}, "d/own": {IOPS: 3}, "free/": {},
	}}}
	for _, at := range []string{"a", "d/b", "d/own", "free/c"} {
		m.Images = append(m.Images, pointImage{pointEntry: pointEntry{Path: []byte(at)}})
	}
	for _, c := range []struct{ prefix, present, want string }{
		{"", "a d/b", "map[:1 d/:2 d/own:3 free/:0]"},
		{"dr/", "other dr2/x", "map[dr/:1 dr/d/:2 dr/d/own:3 dr/free/:0]"},
		{"", "other", "map[a:1 d/:2 d/own:3]"},
		{"dr/", "dr/d/e/other", "map[dr/a:1 dr/d/b:2 dr/d/own:3]"},
	} {
		got := map[string]int64{}
		for at, limit := range placeLimits(m, c.prefix, strings.Fields(c.present), &records.Volume{}) {
			got[at] = limit.IOPS
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("below %q, beside %s: %v, want %s", c.prefix, c.present, got, c.want)
		}
	}
}

func TestPointHasTheLimitThatItsFolderInherits(t *testing.T) {
	m := &pointManifest{Images: []pointImage{
		{pointEntry: pointEntry{Path: []byte("a")}}, {pointEntry: pointEntry{Path: []byte("b")}},
	}}
	d := &setup.Description{Limits: map[string]records.IOLimit{
		"": {IOPS: 1}, "x/": {IOPS: 2}, "x/vms/b": {IOPS: 3}, "x/vms/other": {IOPS: 4},
	}}
	got := (&Group{Folder: "x/vms"}).limitsOf(m, d)
	if len(got) != 2 || got[""].IOPS != 2 || got["b"].IOPS != 3 {
		t.Errorf("got %v", got)
	}
}
