package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/test/tiers"
)

// How often `make stress` runs a test at most, and beside how many busy loops.
const (
	unitRepeats  = 100
	otherRepeats = 3
	busyLoops    = 2
)

// stressLimits keeps `make stress` within ten minutes. Processes start until the first limit, and may end until the
// second.
var stressLimits = timeLimits{plan: 7 * time.Minute, stop: 9 * time.Minute}

// stress repeats the new and changed unit tests, or the tests that RUN names. COUNT lifts the time limit.
func (r *planRunner) stress(ctx context.Context) error {
	change, err := r.change(ctx)
	if err != nil {
		return err
	}
	for _, t := range r.tree.Tests {
		// RUN selects unchanged tests too, since a test that fails by chance need not have changed.
		change.Tests[t] = r.run != "" || change.Tests[t] && t.IsUnit()
	}
	plan, err := narrowPlan(r.tree.PlanStress(change), r.run)
	if err != nil {
		return err
	}
	r.printPlan(plan)
	if r.planOnly {
		return nil
	}
	limited := ctx
	if r.count == 0 {
		var cancel context.CancelFunc
		limited, cancel = context.WithDeadline(ctx, r.began.Add(r.limits.stop))
		defer cancel()
	}
	r.stressed = true
	r.printf("each part writes to %s/PART.log\n", logFolder)
	r.stressSteps(limited, plan)
	if r.run != "" {
		r.stressSteps(limited, r.skippedForSuites())
	}
	r.printRuns(plan)
	return r.finish(ctx)
}

// stressSteps divides the remaining time among the steps, by their number of tests.
func (r *planRunner) stressSteps(ctx context.Context, plan tiers.Plan) {
	remaining := 0
	for _, s := range plan {
		remaining += len(s.Run)
	}
	for _, s := range plan {
		if ctx.Err() != nil {
			break
		}
		r.stepShare = float64(len(s.Run)) / float64(remaining)
		remaining -= len(s.Run)
		began := time.Now()
		err := r.runStep(ctx, s)
		if ctx.Err() != nil && !errors.Is(err, errTestsFailed) {
			r.printf("left  %-20s it was stopped\n", s.Name)
			break
		}
		r.reportStep(s, time.Since(began), err)
	}
}

// skippedForSuites returns the tests that have skipped in favor of a suite, each in a part of that suite.
func (r *planRunner) skippedForSuites() (deferred tiers.Plan) {
	partOf := map[*tiers.Test]*tiers.Part{}
	for _, result := range r.results {
		if steps := deferredSteps(r.tree, result); len(steps) > 0 {
			partOf[steps[0].Run[0]] = steps[0].Part
		}
	}
	for _, s := range r.tree.Steps {
		deferred = append(deferred, tiers.Plan{s}.Only(func(t *tiers.Test) bool { return partOf[t] == s.Part })...)
	}
	return deferred
}

// repeat runs the jobs of a step within the step's share of the time that is left after building.
func (r *planRunner) repeat(ctx context.Context, jobs *jobRunner, together, alone []testJob) {
	began := time.Now()
	available := r.stepShare * float64(time.Until(r.began.Add(r.limits.plan)))
	startFor := func(share float64) {
		if r.count == 0 {
			jobs.lastStart = began.Add(time.Duration(share * available))
		}
	}
	startFor(float64(len(together)) / float64(len(together)+len(alone)))
	besideBusyLoops(func() { jobs.runAll(ctx, repeatJobs(together, jobs.part, r.count), min(jobs.part.Jobs, 2)) })
	startFor(1)
	jobs.runAll(ctx, repeatJobs(alone, jobs.part, r.count), 1)
}

// printRuns lists the tests by how often they have passed. A run in which no test ended has failed.
func (r *planRunner) printRuns(plan tiers.Plan) {
	passes := map[string]int{}
	for _, result := range r.results {
		if result.verdict == verdictPass {
			passes[testKey(result.folder, result.name)]++
		}
	}
	names := map[int][]string{}
	for _, s := range plan {
		for _, t := range s.Run {
			n := passes[testKey(t.Folder, t.Name)]
			names[n] = append(names[n], t.Name)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(names)) {
		r.printWrapped(fmt.Sprintf("passed %d times:", n), names[n])
	}
	if len(plan) > 0 && len(r.results) == 0 {
		r.failures = append(r.failures, errors.New("no test ran to its end; COUNT=N lifts the time limit"))
	}
}

// repeatJobs returns each job count times, or by default as often as suits its tests. The jobs take turns, so that a
// time limit shortens all of them alike.
func repeatJobs(jobs []testJob, part *tiers.Part, count int) (repeated []testJob) {
	for round := range cmp.Or(count, unitRepeats) {
		for _, j := range jobs {
			usual := otherRepeats
			if j[0].IsUnit() && !j[0].Alone() && !part.UserMode && part.Tier != tiers.Long {
				usual = unitRepeats
			}
			if round < cmp.Or(count, usual) {
				repeated = append(repeated, j)
			}
		}
	}
	return repeated
}

func besideBusyLoops(work func()) {
	var done atomic.Bool
	var loops sync.WaitGroup
	for range busyLoops {
		loops.Go(func() {
			for !done.Load() {
			}
		})
	}
	work()
	done.Store(true)
	loops.Wait()
}
