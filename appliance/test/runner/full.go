package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"lunar/appliance/test/tiers"
	"lunar/internal/durable"
)

// progressFile exists while a run of `make full` is unfinished.
const progressFile = logFolder + "/full.json"

// fullProgress lets `make full` resume after an interrupt or a correction.
type fullProgress struct {
	// Commit is where the run began. It becomes the base, so corrections made during the run still count as changes.
	Commit string
	// Passed lists the tests of each part that has passed.
	Passed map[string][]string
}

func qualifiedName(t *tiers.Test) string { return t.Folder + " " + t.Name }

// remaining returns the parts that have not passed, and the tests that a passed part has gained since.
func (p *fullProgress) remaining(plan tiers.Plan) (rest tiers.Plan) {
	for _, s := range plan {
		passed, ok := p.Passed[s.Name]
		s = s.Only(func(t *tiers.Test) bool { return !slices.Contains(passed, qualifiedName(t)) })
		if !ok || len(s.Run) > 0 {
			rest = append(rest, s)
		}
	}
	return rest
}

func (p *fullProgress) record(s tiers.Step) error {
	passed := p.Passed[s.Name]
	for _, t := range s.Run {
		passed = append(passed, qualifiedName(t))
	}
	p.Passed[s.Name] = passed
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return durable.ReplaceFile(progressFile, text, 0o600)
}

func (r *planRunner) full(ctx context.Context) error {
	progress, err := r.loadProgress(ctx)
	if err != nil {
		return err
	}
	plan := r.tree.Steps
	if !r.all {
		change, err := r.change(ctx)
		if err != nil {
			return err
		}
		plan = r.tree.PlanFull(change)
	}
	// A seed that failed must run again after the correction.
	r.variables["COMMIT_SEED"] = commitSeed(progress.Commit)
	r.runSteps(ctx, progress.remaining(plan), progress.record)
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
	modified, statusErr := r.tree.Git(ctx, "status", "--porcelain", "--", ":!"+baseFile)
	head, headErr := r.tree.Git(ctx, "rev-parse", "HEAD")
	if err := errors.Join(statusErr, headErr); err != nil {
		return nil, err
	}
	if modified != "" && !r.planOnly {
		return nil, fmt.Errorf("`make full` tests a commit; commit or remove these changes first:\n%s", modified)
	}
	text, err := os.ReadFile(progressFile)
	if r.restart || errors.Is(err, fs.ErrNotExist) {
		return &fullProgress{Commit: head, Passed: map[string][]string{}}, nil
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
