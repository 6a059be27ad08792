package tiers

import (
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"lunar/internal/seeds"
)

const moduleRoot = "../../.."

var loadRealTree = sync.OnceValues(func() (*Tree, error) { return Load(moduleRoot, Table()) })

func realTree(t *testing.T) *Tree {
	t.Helper()
	tree, err := loadRealTree()
	if err != nil {
		t.Fatal(err)
	}
	return tree
}

// Each test runs in a tier below Long. If it skips there in favor of a suite, the runner checks that the suite includes
// the test, and fails a second skip in that suite.
func TestEveryTestBelongsToATier(t *testing.T) {
	tree := realTree(t)
	owners := map[*Test][]string{}
	raced := map[*Test]bool{}
	for _, s := range tree.Steps.Where(func(s Step) bool { return s.Tier < Long }) {
		for _, test := range s.Run {
			if s.ownsTests() || s.Build == Peer {
				owners[test] = append(owners[test], s.Name)
			}
			raced[test] = raced[test] || s.Build == Race
		}
	}
	for _, test := range tree.Tests {
		if len(owners[test]) != 1 {
			t.Errorf("%s %s belongs to the parts %q; give it one part in table.go", test.Folder, test.Name, owners[test])
		}
		if !raced[test] && !within(fullPath("test"), test.Folder) && !test.UserMode && !test.Peer {
			t.Errorf("%s %s never runs under the race detector", test.Folder, test.Name)
		}
	}
}

// The go command is the independent witness that Load overlooks no test file.
func TestLoadFindsEveryTestFile(t *testing.T) {
	const format = `{{range .TestGoFiles}}{{$.ImportPath}}/{{.}} {{end}}{{range .XTestGoFiles}}{{$.ImportPath}}/{{.}} {{end}}`
	out, err := exec.Command("go", "-C", moduleRoot, "list", "-find", "-tags=invariants,giouring", "-f", format, "./...").Output()
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, pkg := range realTree(t).packages {
		for _, f := range pkg.testFiles {
			found = append(found, ModulePrefix+f.path)
		}
	}
	slices.Sort(found)
	if listed := slices.Sorted(strings.FieldsSeq(string(out))); !slices.Equal(found, listed) {
		t.Errorf("Load finds %d test files, but go list finds %d", len(found), len(listed))
	}
}

func TestEveryProductPackageSelectsAPart(t *testing.T) {
	tree := realTree(t)
	for folder := range tree.packages {
		change := &Change{Lines: map[string]int{folder + "/any.go": 1}}
		selected := tree.Steps.Where(func(s Step) bool { return s.Tier == Selected && change.linesAbout(s.Part) > 0 })
		if len(selected) == 0 && !within(fullPath("test"), folder) && folder != fullPath("arch") {
			t.Errorf("no part of the tier Selected has %s in About", folder)
		}
	}
}

// An entry that a rename has left behind would silently move tests to another tier.
func TestTableHasNoStaleEntry(t *testing.T) {
	tree := realTree(t)
	lists := []string{aloneTests, spreadTests, diskTests}
	for _, s := range tree.Steps {
		lists = append(lists, s.Tests)
		for entry := range strings.FieldsSeq(s.Tests) {
			if entry[0] != '-' && !slices.ContainsFunc(s.Run, matcher(entry)) {
				t.Errorf("%s runs no test of %s", s.Name, entry)
			}
		}
		for about := range strings.FieldsSeq(s.About) {
			if _, err := os.Stat(path.Join(moduleRoot, fullPath(about))); err != nil {
				t.Errorf("%s: %v", s.Name, err)
			}
		}
	}
	for entry := range strings.FieldsSeq(strings.Join(lists, " ")) {
		packages, names, _ := strings.Cut(strings.TrimPrefix(entry, "-"), ":")
		for name := range strings.SplitSeq(names, "|") {
			if !slices.ContainsFunc(tree.Tests, matcher(packages+":"+name)) {
				t.Errorf("%s has no test %q", packages, name)
			}
		}
	}
}

func TestTableNamesMakeTargets(t *testing.T) {
	rules, err := exec.Command("make", "-C", moduleRoot, "--dry-run", "--print-data-base").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range Table() {
		for target := range strings.FieldsSeq(p.Make + " " + p.Needs) {
			if !strings.Contains(string(rules), "\n"+target+":") {
				t.Errorf("%s: the Makefile has no target %s", p.Name, target)
			}
		}
	}
}

func TestPartsAreConsistent(t *testing.T) {
	table := Table()
	for i, p := range table {
		switch {
		case slices.IndexFunc(table, func(q Part) bool { return q.Name == p.Name }) != i:
			t.Errorf("two parts are named %s", p.Name)
		case p.Tier == Selected && (p.Seconds <= 0 || p.Seconds > selectionSeconds):
			t.Errorf("%s takes %d s; divide a part that takes more than %d s", p.Name, p.Seconds, selectionSeconds)
		case p.Tier == Selected && p.Seconds+(Plan{{Part: &p}}).SetupSeconds() > coldSelectionSeconds:
			t.Errorf("%s never fits the budget of CI", p.Name)
		case p.Tier == Long && p.About == "" && !p.PerPackage:
			t.Errorf("no change of the product selects %s", p.Name)
		case p.Suite != "" && SuiteSummaries[p.Suite] == "":
			t.Errorf("the suite %s has no summary", p.Suite)
		case p.SkipSubtests != "" && !slices.ContainsFunc(table, func(q Part) bool { return q.Subtests == p.SkipSubtests }):
			t.Errorf("no part runs the subtests that %s skips", p.Name)
		}
	}
	for suite := range SuiteSummaries {
		if !slices.ContainsFunc(table, func(p Part) bool { return p.Suite == suite }) {
			t.Errorf("the suite %s has no part", suite)
		}
	}
}

func TestCIAlwaysRunsTheSafetyTests(t *testing.T) {
	plan, _ := realTree(t).PlanCI(&Change{})
	for _, entry := range []string{
		"node/fence:StoppedCoordinator", "e2e/fencing:NothingAfterTheProof", "datapath/volume:SlowedWritesWaitForCredit",
		"e2e/model:Model", "e2e/upgrade:RollingUpgrade",
	} {
		if len(plan.Only(matcher(entry))) == 0 {
			t.Errorf("CI omits %s", entry)
		}
	}
}

func TestCIKeepsItsBudgetWhenEverythingChanges(t *testing.T) {
	const limitSeconds = 25 * 60
	fixed := realTree(t).Steps.Where(func(s Step) bool { return s.Tier < Selected })
	if total := fixed.Seconds() + selectionSeconds; total > limitSeconds {
		t.Errorf("CI may take %d s by the table; the limit is %d s", total, limitSeconds)
	}
}

func TestEveryPartHasADuration(t *testing.T) {
	parts := map[string]Part{}
	for _, p := range Table() {
		parts[p.Name] = p
		if p.Seconds <= 0 {
			t.Errorf("%s has no duration; add an estimate to longMinutes in durations.go, or Seconds to its row", p.Name)
		}
		if strings.Contains(p.Env, "LUNAR_SEEDS=") && !strings.Contains(p.Env, newSeeds) {
			t.Errorf("%s repeats the same seeds in every run; add newSeeds to its Env", p.Name)
		}
	}
	for name := range longMinutes {
		if parts[name].Tier != Long {
			t.Errorf("longMinutes lists %s, which is no part of the tier Long", name)
		}
	}
	for name := range reducedMinutes {
		if !strings.Contains(parts[name].Env, "LUNAR_RUNS=") {
			t.Errorf("reducedMinutes lists %s, which sets no LUNAR_RUNS", name)
		}
	}
}

func TestKeptSeedsNameSimulations(t *testing.T) {
	tree := realTree(t)
	for folder := range tree.packages {
		kept, err := seeds.Kept(path.Join(moduleRoot, folder))
		if err != nil {
			t.Error(err)
		}
		for name := range kept {
			runsThem := func(test *Test) bool {
				return test.Folder == folder && test.Name == name && test.uses("seeds.List")
			}
			if !slices.ContainsFunc(tree.Tests, runsThem) {
				t.Errorf("%s keeps seeds for %s, but has no such test that calls seeds.List", folder, name)
			}
		}
	}
}
