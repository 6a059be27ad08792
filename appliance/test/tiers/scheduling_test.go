package tiers

import (
	"slices"
	"testing"
)

func TestEnforcedBarsRunAlone(t *testing.T) {
	for _, c := range []struct {
		part, test string
		alone      bool
	}{
		{"move", "TestSpeed", true},
		{"move", "TestCancel", false},
		{"replication", "TestMainPath", true},
		{"e2e-move", "TestMainPath", false}, // bars are only reported
		{"members", "TestJoinsAtOnce", true},
	} {
		s := realTree(t).Named(c.part)[0]
		i := slices.IndexFunc(s.Run, func(test *Test) bool { return test.Name == c.test })
		if i < 0 || s.RunsAlone(s.Run[i]) != c.alone {
			t.Errorf("%s of the part %s: index %d, want alone = %v", c.test, c.part, i, c.alone)
		}
	}
}
