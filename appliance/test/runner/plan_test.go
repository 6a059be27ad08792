package main

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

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

// enterRepository makes a repository with the parts a to d. A part fails if the file NAME.broken exists.
func enterRepository(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range narrowingVariables {
		t.Setenv(name, "")
		check(t, os.Unsetenv(name))
	}
	shell(t, `git init; git config user.name test; git config user.email test@example.org
		printf 'a b c d:\n\t@printf $@ >>build/ran; test ! -e $@.broken\n' >Makefile
		mkdir .ci build; echo none >.ci/base; echo build >.gitignore; git add .; git commit -m first`)
}

// runCommand returns the parts that ran. It interrupts the run when the output contains interruptAt.
func runCommand(t *testing.T, command string, o runOptions, interruptAt string) (string, error) {
	t.Helper()
	tree, err := tiers.Load(".", []tiers.Part{
		{Name: "c", Tier: tiers.Core, Make: "c"}, {Name: "b", Tier: tiers.Quick, Make: "b"},
		{Name: "a", Tier: tiers.Static, Make: "a"}, {Name: "d", Tier: tiers.Long, Make: "d", About: "untouched"},
	})
	check(t, err)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	r := &planRunner{runOptions: o, tree: tree, testEnvironment: &testEnvironment{variables: map[string]string{}}}
	r.out = writerFunc(func(text string) {
		if interruptAt != "" && strings.Contains(text, interruptAt) {
			interrupt()
		}
	})
	shell(t, ": >build/ran")
	words := strings.Fields(command)
	err = r.command(ctx, words[0], words[1:])
	return shell(t, "cat build/ran"), err
}

func TestCheckReportsAllFailures(t *testing.T) {
	enterRepository(t)
	shell(t, "touch a.broken c.broken")
	ran, err := runCommand(t, "check", runOptions{}, "")
	if ran != "abc" || err == nil || err.Error() != "part a: make a: exit status 2\npart c: make c: exit status 2" {
		t.Errorf("ran %q: %v", ran, err)
	}
}

func TestFullResumes(t *testing.T) {
	enterRepository(t)
	const commit = "; git add .; git commit -m next"
	for i, step := range []struct {
		before, first, interruptAt string
		restart                    bool
		ran, err, base             string
	}{
		{before: "touch b.broken", err: "commit or remove"},
		{before: ":" + commit, interruptAt: "ok    a", ran: "a", err: "canceled"},
		{ran: "bc", err: "part b"},
		{before: "git commit --amend -m other", err: "not in this branch"},
		{before: "echo '{' >" + progressFile, err: "cannot be read"},
		{restart: true, ran: "abc", err: "part b"},
		{before: "rm b.broken" + commit, ran: "b", base: "HEAD~"},
		{first: "c", ran: "cab", base: "HEAD"},
	} {
		shell(t, step.before)
		ran, err := runCommand(t, "full "+step.first, runOptions{restart: step.restart}, step.interruptAt)
		if ran != step.ran || (err == nil) != (step.err == "") || err != nil && !strings.Contains(err.Error(), step.err) {
			t.Fatalf("step %d ran %q: %v", i, ran, err)
		}
		want := "none"
		if step.base != "" {
			want = shell(t, "git rev-parse "+step.base)
		}
		if base := shell(t, "cat "+baseFile); base != want {
			t.Fatalf("step %d: the base is %s, want %s", i, base, want)
		}
	}
}

func TestFullResumesWithinALongPart(t *testing.T) {
	enterRepository(t)
	const folder = "appliance/test/e2e/move"
	shell(t, `mkdir -p appliance/test/e2e/move build/test; cd appliance/test; touch e2e/move/TestB.leaks
		cat >sandbox.sh <<-'END'
		#!/bin/sh
		name=$(echo "$*" | grep -o 'Test[A-C]')
		printf '\026=== RUN   %s\n\026--- PASS: %s (0.00s)\n' $name $name
		[ ! -e $name.leaks ]
		END
		chmod +x sandbox.sh`)
	s := tiers.Step{Part: &tiers.Part{Name: "long", Tier: tiers.Long}}
	for name := range strings.FieldsSeq("TestA TestB TestC") {
		s.Run = append(s.Run, &tiers.Test{Folder: folder, Name: name})
	}
	resume := func() (ran string, err error) {
		r := &planRunner{testEnvironment: &testEnvironment{root: shell(t, "pwd")}, out: io.Discard}
		check(t, json.Unmarshal([]byte(shell(t, "cat "+progressFile)), &r.progress))
		err = r.runTests(t.Context(), s, map[string]string{folder: "program"}, io.Discard)
		for _, result := range r.results {
			ran += result.name
		}
		return ran, err
	}
	check(t, new(fullProgress).save())
	if ran, err := resume(); ran != "TestATestBTestC" || err == nil {
		t.Fatalf("the first run ran %q: %v", ran, err)
	}
	shell(t, "rm "+folder+"/TestB.leaks")
	if ran, err := resume(); ran != "TestB" || err != nil {
		t.Errorf("the second run ran %q: %v", ran, err)
	}
}

func TestFullCannotBeNarrowed(t *testing.T) {
	enterRepository(t)
	shell(t, "touch d.broken; git add .; git commit -m next")
	if ran, err := runCommand(t, "full", runOptions{all: true}, ""); ran != "abcd" || err == nil {
		t.Fatalf("ran %q: %v", ran, err)
	}
	if ran, err := runCommand(t, "full", runOptions{}, ""); ran != "d" || err == nil {
		t.Errorf("the resumed run forgot ALL=1, and ran %q: %v", ran, err)
	}
	t.Setenv("LUNAR_BARS", "")
	if ran, err := runCommand(t, "full", runOptions{}, ""); ran != "" || err == nil {
		t.Errorf("without bars it ran %q: %v", ran, err)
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
