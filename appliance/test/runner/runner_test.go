package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/test/tiers"
	"lunar/internal/eventually"
)

const sampleFolder = "appliance/test/runner/testdata/sample"

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func sampleJob(name string) testJob { return testJob{{Folder: sampleFolder, Name: name}} }

// sampleJobRunner builds the sample package.
func sampleJobRunner(t *testing.T) *jobRunner {
	if os.Geteuid() != 0 {
		t.Skip("the sandbox needs root")
	}
	t.Chdir("../../..")
	t.Setenv("LUNAR_BARS", "")
	root, err := os.Getwd()
	check(t, err)
	dir := t.TempDir()
	check(t, compileTests(t.Context(), "", dir, []string{sampleFolder}, t.Output()))
	return &jobRunner{
		testEnvironment: &testEnvironment{root: root, scratch: t.TempDir()}, part: &tiers.Part{}, log: io.Discard,
		programs: map[string]string{sampleFolder: filepath.Join(dir, "sample.test")},
	}
}

func TestVerdicts(t *testing.T) {
	r := sampleJobRunner(t)
	sample := r.programs[sampleFolder]
	tree := &tiers.Tree{Steps: tiers.Plan{{Part: &tiers.Part{Name: "web", Suite: "web"}, Run: sampleJob("TestSkipsForASuite")}}}
	for _, c := range []struct {
		test, program string
		part          tiers.Part
		fails         bool
		prints        string
	}{
		{"TestPasses", sample, tiers.Part{}, false, "1 passed, 0 failed, 0 skipped"},
		{"TestMissesABar", sample, tiers.Part{}, false, "TestMissesABar: missed a bar.*a move took 2s"},
		{"TestSkipsForASuite", sample, tiers.Part{}, false, "skipped TestSkipsForASuite in .*: make suite NAME=web runs it"},
		{"TestSkipsForASuite", sample, tiers.Part{Name: "web"}, true, "skipped in the suite that should run it"},
		{"TestSkipsForAnotherSuite", sample, tiers.Part{}, true, "the suite csi does not include it"},
		{"TestFails", sample, tiers.Part{}, true, `--- FAIL: TestFails/part .*\n.*a wrong block`},
		{"TestFails", sample, tiers.Part{SkipSubtests: "part"}, false, "1 passed"},
		{"TestFails", sample, tiers.Part{Subtests: "part"}, true, "a wrong block"},
		{"TestFails", sample, tiers.Part{Subtests: "renamed"}, true, "no subtest matches"},
		{"TestSkipsForATool", sample, tiers.Part{}, true, `(?s)FAIL: TestSkipsForATool/tool .*skipped TestSkipsForATool/kernel`},
		{"TestSkipsForATool", sample, tiers.Part{Tier: tiers.Core}, true, "FAIL: TestSkipsForATool/kernel"},
		{"TestIsKilled", sample, tiers.Part{}, true, "--- FAIL: TestIsKilled"},
		{"TestPasses", "true", tiers.Part{}, true, "TestPasses did not run"},
		{"TestPasses", "false", tiers.Part{}, true, "exit status 1"},
		{"TestPasses", "", tiers.Part{}, true, "do not compile"},
	} {
		var out strings.Builder
		r.part = &c.part
		r.programs[sampleFolder] = c.program
		r.report = &testReport{out: &out, judgeSkip: func(result *testResult) error { return judgeSkip(tree, r.part, result) }}
		r.runAll(t.Context(), []testJob{sampleJob(c.test)}, 1)
		err := r.report.finish()
		if (err != nil) != c.fails || !regexp.MustCompile(c.prints).MatchString(out.String()+totals(r.report.results)) {
			t.Errorf("%+v: %v\n%s", c, err, &out)
		}
	}
}

func TestNoTestIsAFailure(t *testing.T) {
	if err := (&testReport{out: &strings.Builder{}}).finish(); err == nil {
		t.Error("a run without a test passed")
	}
}

func TestMakeTargetMustPassItsTests(t *testing.T) {
	const output = "--- SKIP: TestA (0.00s)\n--- PASS: TestAB (0.00s)\n"
	check(t, requirePasses(sampleJob("TestAB"), output))
	if requirePasses(sampleJob("TestA"), output) == nil {
		t.Error("a skipped test counts as passed")
	}
}

// writerFunc lets a test react to output.
type writerFunc func(text string)

func (f writerFunc) Write(p []byte) (int, error) {
	f(string(p))
	return len(p), nil
}

func TestInterruptLeavesNothingBehind(t *testing.T) {
	r := sampleJobRunner(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var pid string
	r.log = writerFunc(func(text string) {
		if match := regexp.MustCompile(`started process (\d+);`).FindStringSubmatch(text); match != nil {
			pid = match[1]
			interrupt()
		}
	})
	if result := r.run(ctx, sampleJob("TestLeavesAProcess"), true); result.err == nil || pid == "" {
		t.Fatalf("%+v", result)
	}
	eventually.True(t, "the test's process has ended", func() bool {
		command, _ := os.ReadFile("/proc/" + pid + "/cmdline")
		return len(command) == 0
	})
	if left, err := os.ReadDir(r.scratch); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func FuzzParseOutput(f *testing.F) {
	f.Add(frame + "=== RUN   TestA\n    a_test.go:1: text\n" + frame + "--- PASS: TestA (0.01s)\n")
	f.Fuzz(func(t *testing.T, output string) {
		results, _ := parseOutput("folder", output)
		for _, r := range results {
			if r.verdict == verdictPass && !strings.Contains(output, "--- PASS: "+r.name) {
				t.Errorf("%s passed without a verdict", r.name)
			}
		}
	})
}
