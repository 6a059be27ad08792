package main

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/tiers"
)

// fullStep is one `make full` in a sequence.
type fullStep struct {
	commit             string // a script whose changes are committed before the run
	before             string // a script whose changes are not
	first, interruptAt string
	options            runOptions
	limits             timeLimits

	ran, err, prints string
}

// runFullSteps also checks that exactly the runs without an error advance the base.
func runFullSteps(t *testing.T, steps []fullStep) {
	t.Helper()
	enterRepository(t)
	shell(t, "mkdir dd ee; git rev-parse HEAD >"+baseFile)
	for i, step := range steps {
		if step.commit != "" {
			shell(t, step.commit+"; git add .; git commit --allow-empty -m next")
		}
		shell(t, step.before)
		want := shell(t, "cat "+baseFile)
		r := sampleRunner(t, step.options)
		r.limits = step.limits
		ran, output, err := runCommand(t, r, "full "+step.first, step.interruptAt)
		if ran != step.ran || (err == nil) != (step.err == "") ||
			err != nil && !strings.Contains(err.Error(), step.err) || !regexp.MustCompile(step.prints).MatchString(output) {
			t.Fatalf("step %d ran %q: %v\n%s", i, ran, err, output)
		}
		if err == nil && !step.options.planOnly {
			want = shell(t, "git rev-parse HEAD")
		}
		if base := shell(t, "cat "+baseFile); base != want {
			t.Fatalf("step %d: the base is %s, want %s", i, base, want)
		}
	}
}

func TestFullRepeatsFailuresAndWhatACorrectionSelects(t *testing.T) {
	runFullSteps(t, []fullStep{
		{before: "touch b.broken dd/1 ee/1", err: "commit or remove"},
		{commit: ":", interruptAt: "ok    a", ran: "a", err: "canceled"},
		{ran: "bcde", err: "part b"},
		{ran: "b", err: "part b", prints: "passed before: +a c "},
		{options: runOptions{restart: true}, ran: "bacde", err: "part b"},
		{commit: "rm b.broken; touch dd/2", ran: "bacd", prints: "passed before: +e\n"},
		{commit: ":"}, // only the base differs
		{commit: "touch other", first: "c", ran: "cab"},
		{before: "echo '{' >build/cache/full/a.json", err: "a.json cannot be read"},
	})
}

func TestFullWithAllCountsOnlyPassesOfItsCommit(t *testing.T) {
	all := runOptions{all: true}
	runFullSteps(t, []fullStep{
		{commit: "touch dd/1", ran: "abcd", prints: "not selected: +e\n"},
		{options: all, limits: timeLimits{plan: 1, stop: 1}, ran: "e"},
		{commit: "touch other", options: all, ran: "abcde"},
	})
}

func TestFullNeverLeavesAFailure(t *testing.T) {
	runFullSteps(t, []fullStep{
		{commit: "touch e.broken", options: runOptions{all: true}, ran: "abcde", err: "part e"},
		{ran: "e", err: "part e"}, // although the change does not select it
		{commit: "rm e.broken", limits: timeLimits{stop: 5 * time.Minute}, ran: "abc", err: "part e must pass"},
		{ran: "e"},
	})
}

func TestFullKeepsItsBudget(t *testing.T) {
	small := timeLimits{plan: 5 * time.Minute, stop: time.Hour}
	runFullSteps(t, []fullStep{
		{commit: "touch dd/1 ee/1", limits: small, options: runOptions{planOnly: true}, prints: "not run: +e\n"},
		{limits: small, ran: "abcd", prints: "not run: +e\n"},
		{commit: "touch ee/2", limits: timeLimits{plan: time.Hour, stop: 5 * time.Minute}, ran: "abc",
			prints: "(?s)left  e +it no longer fits.*not run: +e\n"},
		{commit: "touch ee/3", ran: "abce", prints: "plan  e +600 s by the table"},
		{commit: "touch ee/4", limits: small, ran: "abce", prints: `plan  e +\d+ s measured`},
		{commit: "touch other", limits: timeLimits{stop: 1}, err: "part a must pass"},
	})
}

func TestFullPlansACorrectionLikeItsFirstRun(t *testing.T) {
	small := timeLimits{plan: 5 * time.Minute, stop: time.Hour}
	runFullSteps(t, []fullStep{
		{commit: "touch ee/1 b.broken", ran: "abce", err: "part b"},
		{commit: "touch ee/2", limits: small, ran: "bac", err: "part b", prints: "not run: +b e\n"},
		{options: runOptions{restart: true}, limits: small, ran: "bace", err: "part b"},
	})
}

func TestFullStopsAPartAtTheLimit(t *testing.T) {
	const limit = 5 * time.Second
	patient := timeLimits{plan: time.Hour, stop: limit, overrun: time.Hour}
	for name, last := range map[string]fullStep{
		"slow":    {before: "echo >build/hook", limits: patient, prints: "left  d +it was stopped"},
		"hanging": {before: "echo >build/hook", limits: timeLimits{plan: time.Hour, stop: limit}, err: "should have"},
		"failed":  {before: "echo 'echo --- FAIL: TestA' >build/hook", limits: patient, err: "a test had failed"},
	} {
		t.Run(name, func(t *testing.T) {
			last.ran = "d"
			runFullSteps(t, []fullStep{
				{commit: "touch dd/1; echo '. build/hook; sleep 600' >d.sh",
					interruptAt: "ok    c", ran: "abc", err: "canceled"},
				last,
			})
		})
	}
}

func TestFullJudgesOneCommit(t *testing.T) {
	runFullSteps(t, []fullStep{
		{commit: "echo 'test -e build/once || echo >>.gitignore' >b.sh", ran: "ab", err: "checkout changed"},
		{before: "git checkout .gitignore; touch build/once", ran: "bc"},
	})
}

func TestFullCannotBeNarrowed(t *testing.T) {
	enterRepository(t)
	t.Setenv("LUNAR_BARS", "")
	if ran, _, err := runCommand(t, sampleRunner(t, runOptions{}), "full", ""); ran != "" || err == nil {
		t.Errorf("without bars it ran %q: %v", ran, err)
	}
}

// fakeSandbox replaces test programs. Each of the tests TestA to TestC notes its variables in build/ran, and runs
// NAME.sh if that file exists in the test's folder.
func fakeSandbox(t *testing.T) {
	shell(t, `mkdir -p appliance/test; cd appliance/test
		cat >sandbox.sh <<-'END'
		#!/bin/sh
		name=$(echo "$*" | grep -o 'Test[A-C]' | tail -n 1)
		echo $name $LUNAR_RUNS $LUNAR_FIRST_SEED >>"${0%/*}/../../build/ran"
		printf '\026=== RUN   %s\n\026--- PASS: %s (0.00s)\n' $name $name
		[ ! -e $name.sh ] || . ./$name.sh
		END
		chmod +x sandbox.sh`)
}

func TestFullRepeatsAFailedTestWithItsSeedAndRuns(t *testing.T) {
	enterRepository(t)
	fakeSandbox(t)
	const folder = "appliance/test/e2e/move"
	shell(t, `echo 'debian-packages test-programs:' >>Makefile; echo 'module lunar' >go.mod; mkdir -p dd `+folder+`
		printf 'package move\nimport "testing"\n' >`+folder+`/a_test.go
		for n in A B C; do echo "func Test$n(*testing.T) {}"; done >>`+folder+`/a_test.go
		echo 'test -e ../../../../corrected' >`+folder+`/TestB.sh`)
	full := func(script string, o runOptions, fails bool, want ...string) (seed string) {
		t.Helper()
		shell(t, script+"; git add .; git commit -m next")
		seed = commitSeed(shell(t, "git rev-parse HEAD"))
		r := sampleRunner(t, o)
		r.made = map[string]bool{}
		var err error
		r.tree, err = tiers.Load(".", []tiers.Part{{Name: "repair", Tier: tiers.Long, Tests: "e2e/move", About: "dd",
			Env: "LUNAR_RUNS=10 LUNAR_FIRST_SEED=$COMMIT_SEED"}})
		check(t, err)
		ran, output, err := runCommand(t, r, "full", "")
		if ran != strings.ReplaceAll(strings.Join(want, "\n"), "NEW", seed) || (err != nil) != fails {
			t.Fatalf("after %q it ran %q: %v\n%s", script, ran, err, output)
		}
		return seed
	}
	failedSeed := full(":", runOptions{all: true}, true, "TestA 10 NEW", "TestB 10 NEW", "TestC 10 NEW")
	full("touch corrected", runOptions{}, false, "TestB 10 "+failedSeed)
	full("touch dd/1", runOptions{}, false, "TestA 3 NEW", "TestB 3 NEW", "TestC 3 NEW")
	full(":", runOptions{all: true}, false, "TestA 10 NEW", "TestB 10 NEW", "TestC 10 NEW")
}

func TestEstimatePrefersMeasurements(t *testing.T) {
	s := tiers.Step{Part: &tiers.Part{Name: "long", Seconds: 900}}
	for name := range strings.FieldsSeq("TestA TestB TestC") {
		s.Run = append(s.Run, &tiers.Test{Folder: "p", Name: name})
	}
	folder := t.TempDir()
	store, err := loadRecords(folder, tiers.Plan{s})
	check(t, err)
	store.parts["long"].setDuration(tiers.Step{Part: s.Part, Run: s.Run[:2]}, 80*time.Second, []*testResult{
		{folder: "p", name: "TestA", took: 30 * time.Second}, {folder: "p", name: "TestB", took: 10 * time.Second},
	})
	check(t, store.save("long"))
	store, err = loadRecords(folder, tiers.Plan{s})
	check(t, err)
	for n, want := range map[int]int{1: 60, 2: 80, 3: 380} {
		step := tiers.Step{Part: s.Part, Run: s.Run[:n]}
		if got := store.estimate(step); got != want || store.isMeasured(step) != (n < 3) {
			t.Errorf("%d tests take %d s, want %d s", n, got, want)
		}
	}
}
