package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lunar/appliance/test/tiers"
)

// timeLimits bounds a command. plan and stop count from the start of the runner, so they include building.
type timeLimits struct {
	plan time.Duration // how much work is planned
	stop time.Duration // when running work is stopped
	// overrun is how much longer than twice its estimate a stopped part of `make full` may have run. Beyond that the
	// part has failed. Otherwise a part that hangs would use up the budget, and the commit would pass.
	overrun time.Duration
}

// fullLimits keeps `make full` within 120 minutes. The rest is for building the runner and for cleaning up.
var fullLimits = timeLimits{plan: 110 * time.Minute, stop: 117 * time.Minute, overrun: 5 * time.Minute}

// narrowingVariables could make a run pass with fewer or easier tests, which must not advance the base.
var narrowingVariables = strings.Fields("BASE RUN FUZZTIME LUNAR_BARS LUNAR_FAULTS LUNAR_FIRST_SEED LUNAR_HOURS " +
	"LUNAR_LEASE LUNAR_LONG LUNAR_MIB LUNAR_MINUTES LUNAR_PACE LUNAR_PAUSES LUNAR_RUNS LUNAR_SEED LUNAR_SEEDS LUNAR_UPDATE")

// fullRun is one run of `make full`, which judges one commit.
type fullRun struct {
	*planRunner
	commit      string
	records     *recordStore
	corrections map[string]*tiers.Change // the change since each commit that has a pass
	required    tiers.Plan               // the parts that must not be left out, beside those of Part.IsRequired
}

// full runs the planned tests that have no pass for this commit, beginning with the parts named in first.
func (r *planRunner) full(ctx context.Context, first []string) error {
	f, err := r.newFullRun(ctx)
	if err != nil {
		return err
	}
	plan, deferred, err := f.plan(ctx, first)
	if err != nil {
		return err
	}
	pending := f.pendingSteps(plan)
	f.printEstimates(plan, pending)
	if r.planOnly {
		f.printLeft(pending, deferred)
		return nil
	}
	r.printf("each part writes to %s/PART.log\n", logFolder)
	for _, s := range pending {
		if err := f.runPart(ctx, s); err != nil {
			r.failures = append(r.failures, err)
			break
		}
		if ctx.Err() != nil {
			break
		}
	}
	f.printLeft(nil, slices.Concat(plan, deferred))
	if err := r.finish(ctx); err != nil {
		return fmt.Errorf("%w\nthe next `make full` repeats what has not passed, and what a correction selects", err)
	}
	if err := os.WriteFile(baseFile, []byte(f.commit+"\n"), 0o644); err != nil {
		return err
	}
	r.printf("%.12s has passed; commit %s, which now names it\n", f.commit, baseFile)
	return nil
}

func (r *planRunner) newFullRun(ctx context.Context) (*fullRun, error) {
	for _, name := range narrowingVariables {
		if _, set := os.LookupEnv(name); set && !r.planOnly {
			return nil, fmt.Errorf("`make full` runs with the table's settings; unset %s, or use `make part`", name)
		}
	}
	modified, err := r.tree.Git(ctx, "status", "--porcelain", "--", ":!"+baseFile)
	if err != nil {
		return nil, err
	}
	if modified != "" && !r.planOnly {
		return nil, fmt.Errorf("`make full` tests a commit; commit or remove these changes first:\n%s", modified)
	}
	f := &fullRun{planRunner: r, corrections: map[string]*tiers.Change{}}
	if f.commit, err = r.tree.Git(ctx, "rev-parse", "HEAD"); err != nil {
		return nil, err
	}
	if f.records, err = loadRecords(filepath.Join(r.cacheFolder, "full"), r.tree.Steps); err != nil {
		return nil, err
	}
	if err := f.loadCorrections(ctx); err != nil {
		return nil, err
	}
	return f, nil
}

// loadCorrections compares the checkout with each commit that has a pass. RESTART=1 discards the passes instead.
func (f *fullRun) loadCorrections(ctx context.Context) error {
	for name, record := range f.records.parts {
		if f.restart && len(record.Passes) > 0 {
			clear(record.Passes)
			if f.planOnly {
				continue
			}
			if err := f.records.save(name); err != nil {
				return err
			}
		}
		for _, pass := range record.Passes {
			if f.corrections[pass.Commit] != nil {
				continue
			}
			correction, err := f.tree.ChangeSince(ctx, pass.Commit)
			if err != nil {
				return err
			}
			delete(correction.Lines, baseFile)
			f.corrections[pass.Commit] = correction
		}
	}
	return nil
}

// plan chooses the steps without regard to passes, so that a second run does not fill the budget with other parts.
func (f *fullRun) plan(ctx context.Context, first []string) (plan, deferred tiers.Plan, err error) {
	named, err := findSteps("part", first, f.tree.Named)
	if err != nil {
		return nil, nil, err
	}
	failed := f.records.failedSteps(f.tree.Steps)
	f.printWrapped("failed before:", failed.Names())
	order := slices.Concat(named.Names(), failed.Names())
	if f.all {
		return f.tree.Steps.BeginningWith(order), nil, nil
	}
	change, err := f.change(ctx)
	if err != nil {
		return nil, nil, err
	}
	f.required = failed
	for _, s := range named {
		f.required = append(f.required, s.Reduce())
	}
	base, _ := os.ReadFile(baseFile) // without one, the whole history is the change
	planned, err := f.records.asFirstPlanned(string(base), f.restart, f.planOnly)
	if err != nil {
		return nil, nil, err
	}
	budget := tiers.Budget{Seconds: int(f.limits.plan.Seconds()), Estimate: planned.estimate}
	plan, deferred = f.tree.PlanFull(change, f.required, budget)
	return plan.BeginningWith(order), deferred, nil
}

// pending returns the step without the tests whose pass counts for this commit, and whether anything is left. A pass
// on another commit counts unless the difference selects the step. With ALL=1 it never counts.
func (f *fullRun) pending(s tiers.Step) (tiers.Step, bool) {
	whole := f.records.whole[s.Name]
	settings := []string{settingsDigest(*s.Part), settingsDigest(*whole.Part)}
	counts := map[string]bool{f.commit: true}
	for commit, correction := range f.corrections {
		counts[commit] = len(correction.Lines) == 0 || !f.all && !f.tree.Selects(correction, s)
	}
	isPending := func(key string) bool {
		pass := f.records.parts[s.Name].Passes[key]
		return !counts[pass.Commit] || !slices.Contains(settings, pass.Settings)
	}
	return s.Only(func(t *tiers.Test) bool { return isPending(testKey(t.Folder, t.Name)) }),
		slices.ContainsFunc(checkKeys(s), isPending)
}

func (f *fullRun) pendingSteps(plan tiers.Plan) (pending tiers.Plan) {
	for _, s := range plan {
		if s, ok := f.pending(s); ok {
			pending = append(pending, s)
		}
	}
	return pending
}

// runPart runs a step if it fits in the remaining time, and records the outcome. An error ends the whole run.
func (f *fullRun) runPart(ctx context.Context, s tiers.Step) error {
	estimate := time.Duration(f.records.estimate(s)) * time.Second
	limited := ctx
	if !f.all {
		deadline := f.began.Add(f.limits.stop)
		if time.Until(deadline) < estimate {
			f.leave(s, "it no longer fits")
			return nil
		}
		var cancel context.CancelFunc
		limited, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	record := f.records.parts[s.Name]
	f.variables["COMMIT_SEED"] = commitSeed(f.commit)
	if record.Failure != nil { // a seed that failed must run again after the correction
		f.variables["COMMIT_SEED"] = record.Failure.Seed
	}
	f.jobPassed = func(j jobResult) error { return f.recordJob(ctx, s, j) }
	began, setup, earlier := time.Now(), f.setupTime, len(f.results)
	failure := f.runStep(limited, s)
	took := time.Since(began)
	ownTime := took - (f.setupTime - setup)
	switch {
	case limited.Err() == nil:
	case hasFailedTest(s, failure):
		failure = errors.Join(errors.New("a test had failed when the part was stopped"), failure)
	case ctx.Err() != nil:
		return fmt.Errorf("part %s was interrupted: %w", s.Name, ctx.Err())
	case ownTime < 2*estimate+f.limits.overrun:
		f.leave(s, "it was stopped at the time limit")
		return nil
	default:
		failure = fmt.Errorf("it was stopped at the time limit, and should have taken %v", estimate)
	}
	f.reportStep(s, took, failure)
	if err := f.checkCommit(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	if failure != nil {
		f.recordFailure(s)
	} else {
		f.recordPasses(s, checkKeys(s))
		record.setDuration(s, ownTime, f.results[earlier:])
	}
	return f.records.save(s.Name)
}

// hasFailedTest reports whether a test had failed when its part was stopped. A process that was stopped leaves no
// result, so only the log shows its failures.
func hasFailedTest(s tiers.Step, err error) bool {
	log, _ := os.ReadFile(logFile(s.Name))
	return errors.Is(err, errTestsFailed) || strings.Contains(string(log), "--- FAIL: ")
}

// leave reports a part for which the time did not suffice. Without a required part there is no verdict.
func (f *fullRun) leave(s tiers.Step, reason string) {
	f.printf("left  %-20s %s\n", s.Name, reason)
	if s.IsRequired() || slices.Contains(f.required.Names(), s.Name) {
		f.failures = append(f.failures,
			fmt.Errorf("part %s must pass, but no time is left; `make full ALL=1 FIRST=%[1]s` has no limit", s.Name))
	}
}

// checkCommit returns an error if the checkout no longer holds the commit. A failed test may add untracked files.
func (f *fullRun) checkCommit(ctx context.Context) error {
	changed, err := f.tree.Git(ctx, "diff", "--name-only", f.commit, "--", ":!"+baseFile)
	if err != nil {
		return err
	}
	if changed != "" {
		return errors.New("the checkout changed during the run, so the results describe no commit")
	}
	return nil
}

// recordJob keeps the passes of one process in a part of the tier Long, which can take an hour.
func (f *fullRun) recordJob(ctx context.Context, s tiers.Step, j jobResult) error {
	if s.Tier != tiers.Long {
		return nil
	}
	if err := f.checkCommit(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	var keys []string
	for _, name := range j.tests {
		keys = append(keys, testKey(j.folder, name))
	}
	f.recordPasses(s, keys)
	return f.records.save(s.Name)
}

func (f *fullRun) recordPasses(s tiers.Step, keys []string) {
	record := f.records.parts[s.Name]
	for _, key := range keys {
		record.Passes[key] = testPass{Commit: f.commit, Settings: settingsDigest(*s.Part)}
	}
	if _, pending := f.pending(s); !pending {
		record.Failure = nil
	}
}

// recordFailure marks the step's tests that have not passed, and withdraws their older passes.
func (f *fullRun) recordFailure(s tiers.Step) {
	if rest, ok := f.pending(s); ok {
		s = rest
	}
	record := f.records.parts[s.Name]
	record.Failure = &partFailure{
		Commit: f.commit, Seed: f.variables["COMMIT_SEED"], Reduced: s.Reduced, Tests: checkKeys(s),
	}
	for _, key := range record.Failure.Tests {
		delete(record.Passes, key)
	}
}
