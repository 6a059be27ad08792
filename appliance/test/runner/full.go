package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"lunar/appliance/test/tiers"
	"lunar/internal/durable"
)

// progressFile exists while a run of `make full` is unfinished. Committing the file lets another clone resume.
const progressFile = ".ci/full.json"

// narrowingVariables could make a run pass with fewer or easier tests, which must not advance the base.
var narrowingVariables = strings.Fields("BASE RUN FUZZTIME LUNAR_BARS LUNAR_FAULTS LUNAR_FIRST_SEED LUNAR_HOURS " +
	"LUNAR_LEASE LUNAR_LONG LUNAR_MIB LUNAR_MINUTES LUNAR_PACE LUNAR_PAUSES LUNAR_RUNS LUNAR_SEED LUNAR_SEEDS LUNAR_UPDATE")

// fullProgress lets `make full` resume after an interrupt or a correction.
type fullProgress struct {
	// Commit is where the run began. It becomes the base, so corrections made during the run still count as changes.
	Commit string
	// All means that the run includes every suite.
	All bool
	// Passed has the testsDigest of each part that has passed. A part runs again if its list of tests has changed.
	Passed map[string]string
	// PassedTests has the tests that have passed in each unfinished part of the tier Long, which can take an hour.
	PassedTests map[string][]string `json:",omitempty"`
}

func testsDigest(s tiers.Step) string {
	digest := sha256.New()
	for _, t := range s.Run {
		fmt.Fprintln(digest, t.Folder, t.Name)
	}
	return fmt.Sprintf("%.6x", digest.Sum(nil))
}

func (p *fullProgress) isPending(s tiers.Step) bool { return p.Passed[s.Name] != testsDigest(s) }

func (p *fullProgress) record(s tiers.Step) error {
	p.Passed[s.Name] = testsDigest(s)
	delete(p.PassedTests, s.Name)
	return p.save()
}

func (p *fullProgress) pendingTests(s tiers.Step) tiers.Step {
	return s.Only(func(t *tiers.Test) bool { return !slices.Contains(p.PassedTests[s.Name], t.Folder+" "+t.Name) })
}

func (p *fullProgress) recordTests(part string, j jobResult) error {
	if p.PassedTests == nil {
		p.PassedTests = map[string][]string{}
	}
	for _, name := range j.tests {
		p.PassedTests[part] = append(p.PassedTests[part], j.folder+" "+name)
	}
	return p.save()
}

func (p *fullProgress) save() error {
	text, err := json.MarshalIndent(p, "", "\t")
	if err != nil {
		return err
	}
	return durable.ReplaceFile(progressFile, append(text, '\n'), 0o644)
}

// full runs the parts that have not passed, beginning with the parts named in first.
func (r *planRunner) full(ctx context.Context, first []string) error {
	for _, name := range narrowingVariables {
		if _, set := os.LookupEnv(name); set && !r.planOnly {
			return fmt.Errorf("`make full` runs with the table's settings; unset %s, or use `make part`", name)
		}
	}
	progress, err := r.loadProgress(ctx)
	if err != nil {
		return err
	}
	plan := r.tree.Steps
	progress.All = progress.All || r.all
	if !progress.All {
		change, err := r.change(ctx)
		if err != nil {
			return err
		}
		plan = r.tree.PlanFull(change)
	}
	// A seed that failed must run again after the correction.
	r.variables["COMMIT_SEED"] = commitSeed(progress.Commit)
	if len(first) > 0 {
		named, err := findSteps("part", first, r.tree.Named)
		if err != nil {
			return err
		}
		plan = plan.BeginningWith(named.Names())
	}
	r.progress = progress
	r.runSteps(ctx, plan.Where(progress.isPending))
	if err := r.finish(ctx); err != nil {
		return fmt.Errorf("%w\n`make full` resumes with the parts that have not passed", err)
	}
	if r.planOnly {
		return nil
	}
	if err := os.WriteFile(baseFile, []byte(progress.Commit+"\n"), 0o644); err != nil {
		return err
	}
	r.printf("all parts passed; commit %s, which now names %.12s\n", baseFile, progress.Commit)
	return os.RemoveAll(progressFile)
}

// loadProgress returns the unfinished run, or begins a run on the current commit.
func (r *planRunner) loadProgress(ctx context.Context) (*fullProgress, error) {
	modified, statusErr := r.tree.Git(ctx, "status", "--porcelain", "--", ":!"+baseFile, ":!"+progressFile)
	head, headErr := r.tree.Git(ctx, "rev-parse", "HEAD")
	if err := errors.Join(statusErr, headErr); err != nil {
		return nil, err
	}
	if modified != "" && !r.planOnly {
		return nil, fmt.Errorf("`make full` tests a commit; commit or remove these changes first:\n%s", modified)
	}
	text, err := os.ReadFile(progressFile)
	if r.restart || errors.Is(err, fs.ErrNotExist) {
		return &fullProgress{Commit: head, Passed: map[string]string{}}, nil
	}
	var p fullProgress
	if err != nil || json.Unmarshal(text, &p) != nil || p.Passed == nil {
		return nil, fmt.Errorf("%s cannot be read; `make full RESTART=1` begins a new run", progressFile)
	}
	if _, err := r.tree.Git(ctx, "merge-base", "--is-ancestor", p.Commit, head); err != nil {
		return nil, fmt.Errorf("the unfinished run began on %.12s, which is not in this branch; "+
			"`make full RESTART=1` begins a new run", p.Commit)
	}
	r.printf("resuming the run that began on %.12s; %d parts have passed\n", p.Commit, len(p.Passed))
	return &p, nil
}
