package export

import (
	"fmt"
	"slices"
	"testing"
)

func TestSubsetsAreSpreadAndStable(t *testing.T) {
	var members []string
	for i := range 16 {
		members = append(members, fmt.Sprint("n", i))
	}
	targets := map[string]int{}
	for i := range 2000 {
		target := fmt.Sprint("t", i)
		subset := subsetOf(target, members, nil, 4)
		for _, node := range subset {
			targets[node]++
		}
		for _, c := range []struct {
			name           string
			got            []string
			added, removed int
		}{
			{"a node joins", subsetOf(target, append([]string{"new"}, members...), subset, 4), 0, 0},
			{"a node leaves", subsetOf(target, without(members, subset[:1]), subset, 4), 1, 1},
			{"more nodes", subsetOf(target, members, subset, 6), 2, 0},
			{"fewer nodes", subsetOf(target, members, subset, 3), 0, 1},
			{"another cluster", subsetOf(target, []string{"a", "b"}, subset, 4), 2, 4},
			{"two are down", withStandIns(target, subset, without(members, subset[:2])), 0, 0},
			{"three are down", withStandIns(target, subset, without(members, subset[:3])), 1, 0},
			{"four are down", withStandIns(target, subset, without(members, subset)), 2, 0},
			{"no node serves", withStandIns(target, subset, nil), 0, 0},
		} {
			if len(without(c.got, subset)) != c.added || len(without(subset, c.got)) != c.removed {
				t.Fatalf("%s: %v becomes %v", c.name, subset, c.got)
			}
		}
	}
	if slices.ContainsFunc(members, func(node string) bool { return targets[node] < 400 || targets[node] > 600 }) {
		t.Errorf("targets of each node: %v", targets)
	}
}
