package tiers

import (
	"slices"
	"strings"
	"testing"
)

func tableSeconds(s Step) int { return s.Seconds }

func TestFullFillsItsBudgetByCloseness(t *testing.T) {
	changed, unchanged := &Test{Folder: "e2e", Name: "TestNew"}, &Test{Folder: "e2e", Name: "TestOld"}
	tree := &Tree{Steps: Plan{
		{Part: &Part{Name: "quick", Tier: Quick}},
		{Part: &Part{Name: "unrelated", Tier: Selected, About: "other"}},
		{Part: &Part{Name: "far", Tier: Selected, About: "net"}},
		{Part: &Part{Name: "defaults", Tier: Full}},
		{Part: &Part{Name: "timed", Tier: Long, About: "disk", Timed: true}},
		{Part: &Part{Name: "near", Tier: Long, About: "disk"}},
		{Part: &Part{Name: "setup", Tier: Long, About: "disk", Needs: "releases"}},
		{Part: &Part{Name: "soak", Tier: Long, About: "net"}, Run: []*Test{unchanged, changed}},
		{Part: &Part{Name: "untouched", Tier: Long, About: "other"}},
	}}
	change := &Change{Lines: map[string]int{"disk/a.go": 9, "net/a.go": 1}, Tests: map[*Test]bool{changed: true}}
	for _, c := range []struct {
		seconds              int
		first                Plan
		plan, soak, deferred string
	}{
		{0, nil, "quick defaults", "", "soak near setup far timed"},
		{4, nil, "quick defaults soak near", "soak:TestNew", "setup far soak timed"},
		{4, tree.Named("untouched"), "untouched quick defaults soak", "soak:TestNew", "near setup far soak timed"},
		{6, nil, "quick defaults soak near far", "soak:TestNew soak:TestOld", "setup timed"},
		{999, nil, "quick defaults soak near setup far unrelated", "soak:TestNew soak:TestOld", "timed"},
	} {
		budget := Budget{c.seconds, func(s Step) int { return max(len(s.Run), 1) }}
		plan, deferred := tree.PlanFull(change, c.first, budget)
		got := []string{strings.Join(plan.Names(), " "), describe(plan), strings.Join(deferred.Names(), " ")}
		if want := []string{c.plan, c.soak, c.deferred}; !slices.Equal(got, want) {
			t.Errorf("in %d s: got %q, want %q", c.seconds, got, want)
		}
	}
}

func TestSlowChangedTestsCompeteByLines(t *testing.T) {
	slow := &Test{Folder: "e2e", Name: "TestSlow"}
	tree := &Tree{Steps: Plan{
		{Part: &Part{Name: "slow", Tier: Long, Seconds: 1000}, Run: []*Test{slow}},
		{Part: &Part{Name: "subject", Tier: Long, Seconds: 1000, About: "disk"}},
	}}
	change := &Change{Lines: map[string]int{"disk/a.go": 9, "e2e/a_test.go": 1}, Tests: map[*Test]bool{slow: true}}
	plan, _ := tree.PlanFull(change, nil, Budget{1000, tableSeconds})
	if !slices.Equal(plan.Names(), []string{"subject"}) {
		t.Errorf("the plan is %v", plan.Names())
	}
}

func TestCorrectionSelects(t *testing.T) {
	for file, want := range map[string]string{
		"README.md":                      "pages quick",
		"ring/new.go":                    "pages quick disk",
		"disk/new.go":                    "pages quick disk soak",
		"appliance/test/e2e/disk/doc.go": "pages quick disk soak",
		"codec/new.go":                   "pages quick race fuzz",
		"go.mod":                         "pages quick disk net race soak fuzz",
	} {
		tree, correction := sampleChange(t, "HEAD", map[string]string{file: "package p\n"})
		selected := tree.Steps.Where(func(s Step) bool { return tree.Selects(correction, s) })
		if got := strings.Join(selected.Names(), " "); got != want {
			t.Errorf("%s selects %q, want %q", file, got, want)
		}
	}
}
