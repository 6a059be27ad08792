package main

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

const moduleRoot = "../../.."

func TestVerdicts(t *testing.T) {
	t.Chdir(moduleRoot)
	o := &runOptions{programs: t.TempDir(), timeout: time.Minute, packages: []string{"./appliance/test/runner/testdata/sample"}}
	packages, err := listPackages(t.Context(), o)
	if err = errors.Join(err, buildPrograms(t.Context(), o, packages)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		test, wrapper string
		fails         bool
		prints        string
	}{
		{"TestPasses", "", false, "2 passed, 0 failed, 0 skipped"},
		{"TestSkipsForASuite", "", false, "skipped TestSkipsForASuite in .*: make suite NAME=web runs it"},
		{"TestFails", "", true, `--- FAIL: TestFails/part .*\n.*a wrong block`},
		{"TestSkipsForATool", "", true, `(?s)--- FAIL: TestSkipsForATool/tool .*skipped TestSkipsForATool/kernel`},
		{"TestIsKilled", "", true, "--- FAIL: TestIsKilled"},
		{"TestPasses", "true", true, "TestPasses did not run"},
		{"TestPasses", "false", true, "exit status 1"},
	} {
		var out strings.Builder
		report := &testReport{out: &out}
		o.wrapper = ""
		runJobs(t.Context(), o, []testJob{{packages[0], []string{"TestPasses"}}}, report)
		o.wrapper = c.wrapper
		runJobs(t.Context(), o, []testJob{{packages[0], []string{c.test}}}, report)
		if err := report.finish(); (err != nil) != c.fails || !regexp.MustCompile(c.prints).MatchString(out.String()) {
			t.Errorf("%+v: %v\n%s", c, err, &out)
		}
	}
}

func TestNoTestIsAFailure(t *testing.T) {
	if err := (&testReport{out: &strings.Builder{}}).finish(); err == nil {
		t.Error("a run without a test passed")
	}
}

// A rule that a renamed test or a moved package has left behind would move tests to another tier in silence.
func TestEachRuleNamesTests(t *testing.T) {
	for _, r := range tierRules {
		folder := strings.Replace(r.folder, "/...", "/*", 1)
		names := testNames(t, folder)
		wanted := 1 + strings.Count(r.tests, "|")
		for _, name := range names {
			if regexp.MustCompile(r.tests).MatchString(name) {
				wanted--
			}
		}
		if wanted > 0 {
			t.Errorf("%+v names tests that do not exist", r)
		}
	}
}

func TestEachTestsPackageIsBuiltForItsTier(t *testing.T) {
	for _, c := range []struct{ folder, test, tier string }{
		{"datapath/volume", "TestAny", tierQuick},
		{"appliance/test/e2e", "TestAny", tierQuick},
		{"appliance/test/e2e/cluster", "TestMove", tierQuick},
		{"appliance/test/e2e/cluster", "TestMoveAgain", tierClients},
		{"appliance/test/e2e/cluster", "TestTortureOnOwnKernels", tierOwnKernels},
		{"appliance/test/e2e/new", "TestAny", tierClients},
	} {
		if got := tierOf(c.folder, c.test); got != c.tier || !mayHaveTier(c.folder, c.tier) {
			t.Errorf("%+v: tier %s, built: %v", c, got, mayHaveTier(c.folder, c.tier))
		}
	}
	if mayHaveTier("appliance/test/e2e/model", tierQuick) || mayHaveTier("iscsi", tierClients) {
		t.Error("a package is built for a tier in which it has no test")
	}
}

func testNames(t *testing.T, folder string) (names []string) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(moduleRoot, folder, "*_test.go"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(\w+ \*testing\.T\)`).FindAllSubmatch(text, -1) {
			names = append(names, string(m[1]))
		}
	}
	return names
}
