package seeds

import (
	"slices"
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
