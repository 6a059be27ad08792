package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/test/tiers"
)

// defaultTimeout limits a process whose part names no timeout.
const defaultTimeout = 15 * time.Minute

// testJob lists the tests of one process. They belong to one package.
type testJob []*tiers.Test

func testNames(tests []*tiers.Test) (names []string) {
	for _, t := range tests {
		names = append(names, t.Name)
	}
	return names
}

// planJobs returns the processes to run, the slow ones first.
func planJobs(s tiers.Step) []testJob {
	var onDisk, spread, whole []testJob
	for _, folder := range s.Folders() {
		tests := s.Only(func(t *tiers.Test) bool { return t.Folder == folder }).Run
		switch {
		case (!s.UserMode || s.Jobs > 1) && (tests[0].SpreadOrder() >= 0 || tests[0].Alone()):
			for _, t := range tests {
				spread = append(spread, testJob{t})
			}
		case tests[0].NeedsDisk():
			onDisk = append(onDisk, tests)
		default:
			whole = append(whole, tests)
		}
	}
	slices.SortStableFunc(spread, func(a, b testJob) int { return a[0].SpreadOrder() - b[0].SpreadOrder() })
	return interleave(spread, append(onDisk, whole...))
}

// interleave takes turns between two lists, so that jobs which wait run beside jobs which compute.
func interleave(a, b []testJob) (jobs []testJob) {
	for i := range max(len(a), len(b)) {
		if i < len(a) {
			jobs = append(jobs, a[i])
		}
		if i < len(b) {
			jobs = append(jobs, b[i])
		}
	}
	return jobs
}

// jobRunner runs the processes of one part.
type jobRunner struct {
	*testEnvironment
	part      *tiers.Part
	programs  map[string]string // by package
	subtests  string            // a pattern that replaces the part's choice of subtests
	log       io.Writer
	report    *testReport
	lastStart time.Time // if set, no job but the first starts later
}

// runAll runs the jobs until ctx ends. atOnce is the number of processes on two cores.
func (r *jobRunner) runAll(ctx context.Context, jobs []testJob, atOnce int) {
	if atOnce > 1 {
		atOnce = atOnce * runtime.NumCPU() / 2
	}
	var running sync.WaitGroup
	slots := make(chan struct{}, max(atOnce, 1))
	for i, j := range jobs {
		slots <- struct{}{}
		if ctx.Err() != nil || i > 0 && !r.lastStart.IsZero() && time.Now().After(r.lastStart) {
			break
		}
		running.Go(func() {
			if result := r.run(ctx, j, cap(slots) == 1); ctx.Err() == nil {
				r.report.add(result)
			}
			<-slots
		})
	}
	running.Wait()
}

func (r *jobRunner) command(j testJob) []string {
	argv := []string{filepath.Join(r.root, "appliance", "test", "sandbox.sh")}
	if r.part.HostNetwork {
		argv = append(argv, "-host")
	}
	if r.part.UserMode {
		argv = append(argv, filepath.Join(r.root, "build", "lab", "usermode"))
	}
	argv = append(argv, r.programs[j[0].Folder], "-test.v=test2json", "-test.paniconexit0",
		"-test.timeout="+cmp.Or(r.part.Timeout, defaultTimeout).String())
	if r.part.Jobs > 1 && j[0].IsUnit() {
		argv = append(argv, "-test.parallel=4") // most unit tests wait more than they compute
	}
	if r.part.Short {
		argv = append(argv, "-test.short")
	}
	selected := "^(" + strings.Join(testNames(j), "|") + ")$"
	switch {
	case r.subtests != "":
		selected += "/" + r.subtests
	case r.part.Subtests != "":
		selected += "/^(" + r.expand(r.part.Subtests) + ")$"
	case r.part.SkipSubtests != "":
		argv = append(argv, "-test.skip=./^("+r.part.SkipSubtests+")$")
	}
	return append(argv, "-test.run="+selected)
}

// run runs one process. Its output goes to the log as it comes if live is set, and otherwise at its end.
func (r *jobRunner) run(ctx context.Context, j testJob, live bool) jobResult {
	result := jobResult{folder: j[0].Folder, tests: testNames(j), needsSubtest: r.subtests+r.part.Subtests != ""}
	if r.programs[result.folder] == "" {
		return jobResult{folder: result.folder, err: errors.New("the tests do not compile")}
	}
	var output bytes.Buffer
	var to io.Writer = &output
	if live {
		to = io.MultiWriter(&output, unframedWriter{r.log})
	}
	scratch := r.scratch
	if r.part.OnDisk || j[0].NeedsDisk() {
		scratch = "/tmp"
	}
	cmd := groupCommand(ctx, to, r.command(j))
	cmd.Dir = filepath.Join(r.root, result.folder)
	cmd.Env = append(r.environ(r.part), "LUNAR_SCRATCH="+scratch, "PWD="+cmd.Dir)
	began := time.Now()
	result.err = cmd.Run()
	result.took = time.Since(began)
	result.output = output.String()
	if s := cmd.ProcessState; s != nil {
		result.cpu = s.UserTime() + s.SystemTime()
	}
	if !live {
		_, _ = output.WriteTo(unframedWriter{r.log})
	}
	return result
}
