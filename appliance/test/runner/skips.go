package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/test/tiers"
)

var (
	// suiteSkip matches a reason that names a suite, and perhaps a variable that the test needs there.
	suiteSkip = regexp.MustCompile(`\bmake suite NAME=([a-z-]+)( [A-Z_]+=)?`)
	// excusedSkip matches what the machine's kernel or processor lacks, a test that is another test's child process,
	// and a tool that is run by hand.
	excusedSkip = regexp.MustCompile(`^this (kernel|machine) |^a part of |^by hand: `)
)

// judgeSkip returns an error if a skip would hide a test that never runs. Make installs the tools and runs as root,
// so a missing tool is no excuse. The safety tests may skip only in favor of a suite.
func judgeSkip(tree *tiers.Tree, part *tiers.Part, t *testResult) error {
	match := suiteSkip.FindStringSubmatch(t.lastEntry())
	switch {
	case match == nil && part.Tier != tiers.Core && excusedSkip.MatchString(t.lastEntry()):
		return nil
	case match == nil:
		return errors.New("the test skipped, and names no suite that runs it")
	case match[2] == "" && slices.Contains(deferredSteps(tree, t).Names(), part.Name):
		return errors.New("the test skipped in the suite that should run it")
	case len(deferredSteps(tree, t)) == 0:
		return fmt.Errorf("the test skipped, but the suite %s does not include it", match[1])
	}
	return nil
}

// deferredSteps returns the steps that run a skipped test in the suite that its reason names. If tests of several
// suites share a reason, the reason names them all.
func deferredSteps(tree *tiers.Tree, result *testResult) tiers.Plan {
	if result.verdict != verdictSkip {
		return nil
	}
	var suites tiers.Plan
	for _, match := range suiteSkip.FindAllStringSubmatch(result.lastEntry(), -1) {
		suites = append(suites, tree.Suite(match[1])...)
	}
	name, _, _ := strings.Cut(result.name, "/")
	return suites.Only(func(t *tiers.Test) bool { return t.Folder == result.folder && t.Name == name })
}

// requirePasses returns an error unless the output of go test -v shows a pass of each test. Fuzz targets print none.
func requirePasses(tests []*tiers.Test, output string) (err error) {
	for _, t := range tests {
		if !strings.HasPrefix(t.Name, "Fuzz") && !strings.Contains(output, "--- PASS: "+t.Name+" ") {
			err = errors.Join(err, fmt.Errorf("%s %s skipped or did not run", t.Folder, t.Name))
		}
	}
	return err
}
