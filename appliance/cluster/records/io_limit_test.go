package records

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/store"
)

// limitsOf makes limits from IOPS by path.
func limitsOf(iops map[string]int64) map[string]IOLimit {
	all := map[string]IOLimit{}
	for path, n := range iops {
		all[path] = IOLimit{IOPS: n}
	}
	return all
}

func TestNearestLimitApplies(t *testing.T) {
	var v Volume
	if _, _, found := v.FindIOLimit("d/a"); found {
		t.Error("a new volume has a limit")
	}
	must(t, v.SetIOLimits(limitsOf(map[string]int64{"": 1, "d/": 2, "d/e/": 3, "d/free/": 0, "d/own": 4, "d/out": 0})))
	for path, want := range map[string]string{
		"a": "1 at ", "d": "1 at ", "d2/a": "1 at ", "": "1 at ", "d/a": "2 at d/", "d/e": "2 at d/", "d/x/": "2 at d/",
		"d/e/f/a": "3 at d/e/", "d/e/": "3 at d/e/", "d/free/a": "0 at d/free/", "d/own": "4 at d/own",
		"d/out": "0 at d/out", "/": "1 at ",
	} {
		limit, at, found := v.FindIOLimit(path)
		if got := fmt.Sprint(limit.IOPS, " at ", at); got != want || !found || v.IOLimit(path) != limit {
			t.Errorf("%q: %s, want %s", path, got, want)
		}
	}
	if n := testing.AllocsPerRun(10, func() { v.IOLimit("d/x/y/z") }); n != 0 {
		t.Errorf("%v allocations", n)
	}
	for path := range v.OwnIOLimits() {
		v.ClearIOLimit(path)
	}
	if len(v.Images)+len(v.FolderLimits) > 0 {
		t.Errorf("left: %+v", v)
	}
}

func TestLimitsFollowTheirPaths(t *testing.T) {
	type byPath = map[string]int64
	for change, want := range map[string]byPath{
		"d n":      {"": 1, "n/": 2, "n/e/": 3, "n/a": 4, "d2/": 5, "free": 0},
		"d/e n/m":  {"": 1, "d/": 2, "n/m/": 3, "d/a": 4, "d2/": 5, "free": 0},
		"d2 n":     {"": 1, "d/": 2, "d/e/": 3, "d/a": 4, "n/": 5, "free": 0},
		"hook d/a": {"": 1, "d/": 2, "d/e/": 3, "d/a": 4, "d2/": 5, "free": 0},
		"free d/a": {"": 1, "d/": 2, "d/e/": 3, "d/a": 0, "d2/": 5},
		"d":        {"": 1, "d2/": 5, "free": 0},
	} {
		v := Volume{Images: map[string]ImageSettings{"hook": {Hook: Hook{Node: "n1"}}}}
		must(t, v.SetIOLimits(limitsOf(byPath{"": 1, "d/": 2, "d/e/": 3, "d/a": 4, "d2/": 5, "free": 0})))
		from, to, renames := strings.Cut(change, " ")
		if !v.HasSettingsIn(from) {
			t.Errorf("%s has no settings", from)
		}
		if renames {
			v.RenameImageSettings(from, to)
		} else {
			v.DeleteImageSettings(from)
		}
		if got := v.OwnIOLimits(); !maps.Equal(got, limitsOf(want)) {
			t.Errorf("%s: %v, want %v", change, got, want)
		}
	}
}

func TestLimitAndHookAreStoredApart(t *testing.T) {
	want := ImageSettings{Hook: Hook{Node: "n1", Limit: time.Minute}, IOLimit: IOLimit{10, 20, time.Second}}
	text, err := json.Marshal(want)
	must(t, err)
	var got ImageSettings
	if must(t, json.Unmarshal(text, &got)); got != want {
		t.Errorf("%s is read as %+v", text, got)
	}
}

func TestLimitsAreBounded(t *testing.T) {
	for form, most := range map[string]int{"image%d": MaxImageLimits, "folder%d/": MaxFolderLimits} {
		var v Volume
		all := map[string]int64{}
		for i := range most {
			all[fmt.Sprintf(form, i)] = 10
		}
		must(t, v.SetIOLimits(limitsOf(all)))
		err := v.SetIOLimits(limitsOf(map[string]int64{fmt.Sprintf(form, most): 10}))
		if !errors.Is(err, store.ErrFull) {
			t.Errorf("one more than %d: %v", most, err)
		}
		must(t, v.SetIOLimits(limitsOf(map[string]int64{fmt.Sprintf(form, 0): 0})))
		must(t, v.ChangeImageSettings("hooked", func(s *ImageSettings) { s.Node = "n1" }))
	}
	long := map[string]int64{}
	for i := range 200 {
		long[fmt.Sprint(strings.Repeat("x", 4000), i)] = 10
	}
	if err := new(Volume).SetIOLimits(limitsOf(long)); !errors.Is(err, store.ErrFull) {
		t.Errorf("long paths: %v", err)
	}
}
