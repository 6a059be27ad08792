package main

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"

	"lunar/appliance/test/tiers"
)

// How often `make stress` runs a test, and beside how many busy loops.
const (
	unitRepeats  = 100
	otherRepeats = 3
	busyLoops    = 2
)

// stress repeats the new and changed tests. A test that skips in favor of a suite is then repeated in that suite.
func (r *planRunner) stress(ctx context.Context) error {
	change, err := r.change(ctx)
	if err != nil {
		return err
	}
	if r.run != "" { // a test that fails by chance need not have changed
		for _, t := range r.tree.Tests {
			change.Tests[t] = true
		}
	}
	plan, err := narrowPlan(r.tree.PlanStress(change), r.run)
	if err != nil {
		return err
	}
	r.stressed = true
	r.runSteps(ctx, plan)
	partOf := map[*tiers.Test]*tiers.Part{}
	for _, result := range r.results {
		if steps := deferredSteps(r.tree, result); len(steps) > 0 {
			partOf[steps[0].Run[0]] = steps[0].Part
		}
	}
	var deferred tiers.Plan
	for _, s := range r.tree.Steps {
		deferred = append(deferred, tiers.Plan{s}.Only(func(t *tiers.Test) bool { return partOf[t] == s.Part })...)
	}
	if len(deferred) > 0 {
		r.runSteps(ctx, deferred)
	}
	return r.finish(ctx)
}

// repeatJobs returns each job count times, or by default as often as suits its tests.
func repeatJobs(jobs []testJob, part *tiers.Part, count int) (repeated []testJob) {
	for _, j := range jobs {
		usual := otherRepeats
		if j[0].IsUnit() && !j[0].Alone() && !part.UserMode && part.Tier != tiers.Long {
			usual = unitRepeats
		}
		for range cmp.Or(count, usual) {
			repeated = append(repeated, j)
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
