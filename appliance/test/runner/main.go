// Command runner builds test programs and then runs them, so that no test runs beside a compiler.
//
//	runner [FLAG]... PACKAGE...
//
// It differs from go test in three ways. It takes one tier's tests from each package (tiers.go). It spreads the
// tests of slow packages over processes. And it fails a test that skips without saying where it runs (skips.go).
// It ends with the skips, the slowest tests and the totals. It runs in the module's root.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

// runOptions holds the command line.
type runOptions struct {
	tier       string // "" takes every test, and runs each package in one process
	run, skip  string
	buildFlags string
	programs   string // the folder for the test programs
	wrapper    string
	testFlags  string
	list       string
	jobs       int
	timeout    time.Duration
	buildOnly  bool
	verbose    bool
	packages   []string
}

func parseFlags() *runOptions {
	o := &runOptions{}
	flag.StringVar(&o.tier, "tier", "", "take the tests of this tier only")
	flag.StringVar(&o.run, "run", "", "as for go test")
	flag.StringVar(&o.skip, "skip", "", "as for go test")
	flag.StringVar(&o.buildFlags, "build-flags", "", "flags of go build")
	flag.StringVar(&o.programs, "programs", "build/tests/plain", "the folder for the test programs")
	flag.StringVar(&o.wrapper, "exec", "", "the command that runs each test program")
	flag.StringVar(&o.testFlags, "test-flags", "", "further flags of each test program")
	flag.StringVar(&o.list, "list", "", "write each test and its result to this file")
	flag.IntVar(&o.jobs, "jobs", 2*runtime.NumCPU(), "processes at a time; most tests wait more than they compute")
	flag.DurationVar(&o.timeout, "timeout", 15*time.Minute, "of each process; 0 for none")
	flag.BoolVar(&o.buildOnly, "build-only", false, "build the test programs, and stop")
	flag.BoolVar(&o.verbose, "v", false, "show all output as it comes")
	flag.Parse()
	o.packages = flag.Args()
	return o
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := run(ctx, parseFlags())
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "runner:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o *runOptions) error {
	packages, err := listPackages(ctx, o)
	if err != nil {
		return err
	}
	if err := buildPrograms(ctx, o, packages); err != nil || o.buildOnly {
		return err
	}
	jobs, err := planJobs(ctx, o, packages)
	if err != nil {
		return err
	}
	report := &testReport{out: os.Stdout}
	runJobs(ctx, o, jobs, report)
	err = report.finish()
	if o.list != "" {
		err = errors.Join(err, os.WriteFile(o.list, []byte(report.listing()), 0o600))
	}
	return errors.Join(err, ctx.Err())
}
