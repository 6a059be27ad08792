package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// outputGrace is how long a test's output may stay open after its process has ended.
const outputGrace = 10 * time.Second

// testJob is one process of a test program.
type testJob struct {
	testPackage
	tests []string // nil: whatever the command line selects
}

// planJobs returns the processes to run, the slow ones first.
func planJobs(ctx context.Context, o *runOptions, packages []testPackage) ([]testJob, error) {
	var spread, whole []testJob
	for _, p := range packages {
		if o.tier == "" {
			whole = append(whole, testJob{testPackage: p})
			continue
		}
		tests, err := listTests(ctx, o, p)
		switch {
		case err != nil:
			return nil, err
		case rank(spreadFolders, p.folder) >= 0:
			for _, test := range tests {
				spread = append(spread, testJob{p, []string{test}})
			}
		case len(tests) > 0:
			whole = append(whole, testJob{p, tests})
		}
	}
	slices.SortStableFunc(spread, func(a, b testJob) int {
		return cmp.Compare(rank(spreadFolders, a.folder), rank(spreadFolders, b.folder))
	})
	return interleave(spread, whole), nil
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

var testName = regexp.MustCompile(`(?m)^(?:Test|Fuzz|Example)\w*$`)

// listTests returns a package's tests in the tier.
func listTests(ctx context.Context, o *runOptions, p testPackage) ([]string, error) {
	cmd := exec.CommandContext(ctx, p.program, "-test.list", cmp.Or(o.run, "."))
	cmd.Dir, cmd.Stderr = p.folder, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("list the tests of %s: %w", p.folder, err)
	}
	return slices.DeleteFunc(testName.FindAllString(string(out), -1), func(test string) bool {
		return o.tier != tierAll && tierOf(p.folder, test) != o.tier
	}), nil
}

// runJobs runs the jobs, o.jobs at a time, until ctx ends.
func runJobs(ctx context.Context, o *runOptions, jobs []testJob, report *testReport) {
	var running sync.WaitGroup
	slots := make(chan struct{}, max(o.jobs, 1))
	for _, j := range jobs {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		running.Go(func() {
			report.add(j.run(ctx, o))
			<-slots
		})
	}
	running.Wait()
}

func (j testJob) command(o *runOptions) []string {
	selected := o.run
	if j.tests != nil {
		selected = "^(" + strings.Join(j.tests, "|") + ")$"
	}
	return slices.Concat(strings.Fields(o.wrapper), []string{
		j.program, "-test.v=test2json", "-test.paniconexit0", "-test.timeout=" + o.timeout.String(),
		"-test.run=" + selected, "-test.skip=" + o.skip,
	}, strings.Fields(o.testFlags))
}

func (j testJob) run(ctx context.Context, o *runOptions) jobResult {
	argv := j.command(o)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.WaitDelay = j.folder, outputGrace
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	// The race detector would sleep for a second at the exit of each child process.
	cmd.Env = append(cmd.Environ(), "GORACE=atexit_sleep_ms=0")
	if rank(diskFolders, j.folder) >= 0 {
		cmd.Env = append(cmd.Env, "LUNAR_SCRATCH=/tmp")
	}
	var output bytes.Buffer
	cmd.Stdout = &output
	if o.verbose {
		cmd.Stdout = io.MultiWriter(&output, unframedWriter{os.Stdout})
	}
	cmd.Stderr = cmd.Stdout
	began := time.Now()
	r := jobResult{testJob: j, err: cmd.Run(), shown: o.verbose}
	r.took, r.output = time.Since(began), output.String()
	if s := cmd.ProcessState; s != nil {
		r.cpu = s.UserTime() + s.SystemTime()
	}
	return r
}
