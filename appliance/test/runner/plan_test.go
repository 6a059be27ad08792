package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/tiers"
)

func shell(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// enterRepository makes a repository with the parts a to e. A part runs NAME.sh if that file exists, and fails if
// NAME.broken exists.
func enterRepository(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range narrowingVariables {
		t.Setenv(name, "")
		check(t, os.Unsetenv(name))
	}
	shell(t, `git init; git config user.name test; git config user.email test@example.org
		printf 'a b c d e:\n\t@printf $@ >>build/ran; test ! -e $@.sh || . ./$@.sh; test ! -e $@.broken\n' >Makefile
		mkdir .ci build; echo none >.ci/base; echo build >.gitignore; git add .; git commit -m first`)
}

// sampleRunner returns a runner for the parts of enterRepository. Changes in the folders dd and ee select d and e.
func sampleRunner(t *testing.T, o runOptions) *planRunner {
	t.Helper()
	tree, err := tiers.Load(".", []tiers.Part{
		{Name: "c", Tier: tiers.Core, Make: "c"}, {Name: "b", Tier: tiers.Quick, Make: "b"},
		{Name: "a", Tier: tiers.Static, Make: "a"},
		{Name: "d", Tier: tiers.Long, Make: "d", About: "dd", Seconds: 1},
		{Name: "e", Tier: tiers.Long, Make: "e", About: "ee", Seconds: 600},
	})
	check(t, err)
	env := &testEnvironment{root: shell(t, "pwd"), cacheFolder: "build/cache", variables: map[string]string{}}
	return &planRunner{runOptions: o, tree: tree, testEnvironment: env, out: io.Discard, began: time.Now()}
}

// runCommand returns the parts that ran, and the output. It interrupts the run when the output contains interruptAt.
func runCommand(t *testing.T, r *planRunner, command, interruptAt string) (ran, output string, err error) {
	t.Helper()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	r.out = writerFunc(func(text string) {
		output += text
		if interruptAt != "" && strings.Contains(text, interruptAt) {
			interrupt()
		}
	})
	shell(t, ": >build/ran")
	words := strings.Fields(command)
	err = r.command(ctx, words[0], words[1:])
	return shell(t, "cat build/ran"), output, err
}

func TestCheckReportsAllFailures(t *testing.T) {
	enterRepository(t)
	shell(t, "touch a.broken c.broken")
	ran, _, err := runCommand(t, sampleRunner(t, runOptions{}), "check", "")
	if ran != "abc" || err == nil || err.Error() != "part a: make a: exit status 2\npart c: make c: exit status 2" {
		t.Errorf("ran %q: %v", ran, err)
	}
}

func TestClonesSharePrograms(t *testing.T) {
	cache := t.TempDir()
	buildClone := func(body string) (string, os.FileInfo) {
		root := t.TempDir()
		t.Chdir(root)
		t.Setenv("GOFLAGS", os.Getenv("GOFLAGS")+" -trimpath")
		shell(t, `mkdir a; echo 'module lunar' >go.mod
			echo 'package a; import "testing"; func TestA(t *testing.T) { `+body+` }' >a/a_test.go`)
		env := &testEnvironment{root: root, cacheFolder: cache}
		programs, err := env.buildPrograms(t.Context(), "", []string{"a"}, io.Discard)
		check(t, err)
		info, _ := os.Stat(programs["a"])
		return programs["a"], info
	}
	passing, first := buildClone("")
	if _, second := buildClone(""); !os.SameFile(first, second) {
		t.Error("an equal clone linked its program again")
	}
	failing, _ := buildClone("t.Fail()")
	shell(t, passing+" && "+failing+" | grep FAIL")
	if program, _ := buildClone("undefinedName()"); program != "" {
		t.Error("a package that does not compile got the program of another clone")
	}
}

func TestStressRepeats(t *testing.T) {
	unit, endToEnd := testJob{{Folder: "iscsi"}}, testJob{{Folder: "appliance/test/e2e/move"}}
	for _, c := range []struct {
		job         testJob
		count, want int
	}{{unit, 0, 100}, {endToEnd, 0, 3}, {endToEnd, 7, 7}} {
		if got := len(repeatJobs([]testJob{c.job}, &tiers.Part{}, c.count)); got != c.want {
			t.Errorf("%s with COUNT=%d runs %d times", c.job[0].Folder, c.count, got)
		}
	}
}

func TestStressKeepsItsTimeLimit(t *testing.T) {
	enterRepository(t)
	fakeSandbox(t)
	r := sampleRunner(t, runOptions{})
	r.limits = timeLimits{plan: time.Second}
	r.stepShare = 1
	jobs := &jobRunner{testEnvironment: r.testEnvironment, part: &tiers.Part{}, log: io.Discard,
		programs: map[string]string{"iscsi": "program"}, report: &testReport{out: io.Discard}}
	shell(t, "mkdir iscsi; echo 'sleep 0.1' >iscsi/TestA.sh")
	r.repeat(t.Context(), jobs, []testJob{{{Folder: "iscsi", Name: "TestA"}}, {{Folder: "iscsi", Name: "TestB"}}}, nil)
	if n := len(jobs.report.results); n == 0 || n > 21 {
		t.Errorf("%d processes ran, but only 21 can start within the limit", n)
	}
	for i, result := range jobs.report.results {
		if want := []string{"TestA", "TestB"}[i%2]; result.name != want {
			t.Errorf("run %d was %s; the tests must take turns", i, result.name)
		}
	}
}

func TestStressStopsATestThatOutlastsTheLimit(t *testing.T) {
	enterRepository(t)
	fakeSandbox(t)
	shell(t, `echo 'debian-packages test-programs:' >>Makefile; echo 'module lunar' >go.mod; mkdir p
		echo 'package p; import "testing"; func TestA(*testing.T) {}' >p/a_test.go; echo 'sleep 600' >p/TestA.sh`)
	r := sampleRunner(t, runOptions{})
	r.made = map[string]bool{}
	r.limits = timeLimits{plan: time.Second, stop: 2 * time.Second}
	var err error
	r.tree, err = tiers.Load(".", []tiers.Part{{Name: "quick", Tier: tiers.Quick, Tests: "unit"}})
	check(t, err)
	_, output, err := runCommand(t, r, "stress", "")
	if err == nil || !regexp.MustCompile(`(?s)left  quick.*passed 0 times: +TestA`).MatchString(output) {
		t.Errorf("%v\n%s", err, output)
	}
}
