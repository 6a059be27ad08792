package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"lunar/appliance/test/tiers"
)

// logFolder gets each part's output as NAME.log, and its results as NAME.tests.
const logFolder = "build/test"

func logFile(part string) string { return filepath.Join(logFolder, part+".log") }

// failedLogsFolder gets the whole logs of the programs in a part's failed labs.
func failedLogsFolder(part string) string { return filepath.Join(logFolder, part+".failed") }

// planRunner runs parts one after the other, and collects their results.
type planRunner struct {
	runOptions
	*testEnvironment
	tree      *tiers.Tree
	out       io.Writer
	verbose   bool                  // print all output as it comes
	summaries bool                  // print each part's skips and slowest tests
	stressed  bool                  // repeat the tests beside busy loops
	limits    timeLimits            // of `make full` or `make stress`
	jobPassed func(jobResult) error // called for each process without a failure; may be nil
	stepShare float64               // the share of the remaining time that `make stress` gives to the current step

	began    time.Time
	results  []*testResult
	failures []error
}

func newPlanRunner(ctx context.Context, o runOptions) (*planRunner, error) {
	tree, err := tiers.Load(".", tiers.Table())
	if err != nil {
		return nil, err
	}
	env, err := newTestEnvironment(ctx, tree, o.cache)
	return &planRunner{runOptions: o, testEnvironment: env, tree: tree, out: os.Stdout, began: time.Now()}, err
}

func (r *planRunner) printf(format string, args ...any) { _, _ = fmt.Fprintf(r.out, format, args...) }

func (r *planRunner) runPlan(ctx context.Context, plan tiers.Plan) error {
	r.runSteps(ctx, plan)
	return r.finish(ctx)
}

// runSteps prints the plan and runs every step, also after a failure.
func (r *planRunner) runSteps(ctx context.Context, plan tiers.Plan) {
	r.printPlan(plan)
	if r.planOnly {
		return
	}
	r.printf("each part writes to %s/PART.log\n", logFolder)
	for _, s := range plan {
		began := time.Now()
		err := r.runStep(ctx, s)
		if ctx.Err() != nil {
			return
		}
		r.reportStep(s, time.Since(began), err)
	}
}

// reportStep prints a step's verdict, and keeps its failure for the end.
func (r *planRunner) reportStep(s tiers.Step, took time.Duration, err error) {
	verdict, remark := "ok", ""
	if err != nil {
		verdict = verdictFail
		r.failures = append(r.failures, fmt.Errorf("part %s: %w", s.Name, err))
	}
	seconds := int(took.Seconds())
	if s.Seconds > 0 && seconds > s.Seconds*3/2+10 && !r.stressed {
		remark = fmt.Sprintf("; the table says %d s with warm caches", s.Seconds)
	}
	r.printf("%-4s  %-20s %4d s%s\n", verdict, s.Name, seconds, remark)
}

// finish prints the totals, and returns all failures.
func (r *planRunner) finish(ctx context.Context) error {
	if r.planOnly {
		return nil
	}
	r.printf("total time: %v\n", time.Since(r.began).Round(time.Second))
	if len(r.results) > 0 {
		r.printf("%s\n", totals(r.results))
	}
	return errors.Join(append(r.failures, context.Cause(ctx))...)
}

func (r *planRunner) runStep(ctx context.Context, s tiers.Step) (err error) {
	if err := errors.Join(os.MkdirAll(logFolder, 0o750), os.RemoveAll(failedLogsFolder(s.Name))); err != nil {
		return err
	}
	file, err := os.Create(logFile(s.Name))
	if err != nil {
		return err
	}
	restoreXFSInterval := saveXFSInterval(xfsIntervalFile)
	defer func() { err = errors.Join(err, file.Close(), restoreXFSInterval()) }()
	var log io.Writer = file
	if r.verbose {
		log = io.MultiWriter(file, r.out)
	}
	if s.Make != "" {
		err = runMake(ctx, log, s.Make,
			"TEST_PACKAGES="+strings.Join(s.Folders(), " "), "TEST_NAMES="+strings.Join(testNames(s.Run), "|"))
	} else {
		var programs map[string]string
		if programs, err = r.prepare(ctx, s, log); err == nil {
			return r.runTests(ctx, s, programs, log)
		}
	}
	text, _ := os.ReadFile(file.Name())
	if err == nil {
		err = requirePasses(s.Run, string(text))
	}
	if err != nil && !r.verbose {
		r.printf("%s", text)
	}
	return err
}

func (r *planRunner) runTests(ctx context.Context, s tiers.Step, programs map[string]string, log io.Writer) error {
	report := &testReport{out: r.out, judgeSkip: func(t *testResult) error { return judgeSkip(r.tree, s.Part, t) }}
	report.passed = r.jobPassed
	jobs := &jobRunner{testEnvironment: r.testEnvironment, part: s.Part, programs: programs, log: log, report: report}
	_, jobs.subtests, _ = strings.Cut(r.run, "/")
	isAlone := func(t *tiers.Test) bool { return s.RunsAlone(t) || s.Tier == tiers.Long && r.stressed }
	together := planJobs(s.Only(func(t *tiers.Test) bool { return !isAlone(t) }))
	alone := planJobs(s.Only(isAlone))
	if r.stressed {
		r.repeat(ctx, jobs, together, alone)
	} else {
		jobs.runAll(ctx, together, s.Jobs)
		jobs.runAll(ctx, alone, 1)
	}
	r.results = append(r.results, report.results...)
	report.out = log
	if r.summaries {
		report.out = io.MultiWriter(log, r.out)
	}
	listing := filepath.Join(logFolder, s.Name+".tests")
	return errors.Join(report.finish(), os.WriteFile(listing, []byte(report.listing()), 0o600))
}
