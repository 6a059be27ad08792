package seeds

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestVariablesChooseTheSeeds(t *testing.T) {
	byDefault := []uint64{1, 2, 3, 4}
	if raceDetector {
		byDefault = byDefault[:2]
	}
	for _, c := range []struct {
		seed, seeds string
		list        []uint64
		one         uint64
	}{
		{"", "", byDefault, 1},
		{"", "3", []uint64{1, 2, 3}, 1},
		{"7", "", []uint64{7}, 7},
		{"0", "3", []uint64{0}, 0},
	} {
		t.Setenv("LUNAR_SEED", c.seed)
		t.Setenv("LUNAR_SEEDS", c.seeds)
		if list, one := List(t, 4), One(t); !slices.Equal(list, c.list) || one != c.one {
			t.Errorf("%+v: the list is %v, the one seed %d", c, list, one)
		}
		if _, ok := Replay(t); ok != (c.seed != "") {
			t.Errorf("%+v: replay is %v", c, ok)
		}
		if list := Fixed(4); !slices.Equal(list, []uint64{1, 2, 3, 4}) {
			t.Errorf("%+v: the fixed list is %v", c, list)
		}
	}
}

func TestFirstSeedShiftsTheList(t *testing.T) {
	t.Setenv("LUNAR_SEED", "")
	t.Setenv("LUNAR_SEEDS", "3")
	t.Setenv("LUNAR_FIRST_SEED", "70")
	if list := List(t, 9); !slices.Equal(list, []uint64{70, 71, 72}) {
		t.Errorf("the list is %v", list)
	}
}

func TestKeptSeedsAlwaysRun(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("testdata", 0o700); err != nil {
		t.Fatal(err)
	}
	text := "# comment\n\nTestOther 5\n" + t.Name() + " 900 # a lost write\n" + t.Name() + " 71\n"
	if err := os.WriteFile(keptFile, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LUNAR_SEEDS", "2")
	t.Setenv("LUNAR_FIRST_SEED", "70")
	for replay, want := range map[string][]uint64{"": {70, 71, 900}, "7": {7}} {
		t.Run("replay="+replay, func(t *testing.T) {
			t.Setenv("LUNAR_SEED", replay)
			if list := List(t, 9); !slices.Equal(list, want) {
				t.Errorf("the list is %v, want %v", list, want)
			}
		})
	}
	for _, bad := range []string{"TestA", "TestA x", "TestA -1", "TestA 1 2"} {
		if _, err := parseKept(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func FuzzParseKept(f *testing.F) {
	f.Add("TestA 1 # text\n\nTestA 2")
	f.Fuzz(func(t *testing.T, text string) {
		kept, _ := parseKept(text)
		for name, list := range kept {
			if len(list) == 0 || strings.Count(text, name) < len(list) {
				t.Errorf("%q has the seeds %v", name, list)
			}
		}
	})
}
