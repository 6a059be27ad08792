// Command runner executes the plans of package tiers. The Makefile calls it in the module's root:
//
//	runner [FLAG]... test | check | full [NAME]... | stress | suite [NAME] | part [NAME]...
//
// It runs one part at a time and continues after a failure. It differs from go test in three ways. It builds a part's
// programs first, so no test runs beside a compiler. It spreads the tests of slow packages over processes. And it fails
// a test that skips without naming a suite that runs the test (skips.go).
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// runOptions holds the flags.
type runOptions struct {
	cache    string
	base     string
	run      string
	count    int
	all      bool
	restart  bool
	planOnly bool
}

func main() {
	var o runOptions
	flag.StringVar(&o.cache, "cache", "build/cache", "the folder that clones share, for builds and the records of full")
	flag.StringVar(&o.base, "base", "", "compare with this commit, not with the commit in "+baseFile)
	flag.StringVar(&o.run, "run", "", "suite, part, stress: as for go test")
	flag.IntVar(&o.count, "count", 0, "stress: run each test this often, without a time limit")
	flag.BoolVar(&o.all, "all", false, "full: run every part, without a time limit")
	flag.BoolVar(&o.restart, "restart", false, "full: discard the passes of earlier runs")
	flag.BoolVar(&o.planOnly, "plan", false, "print the plan, and stop")
	flag.Parse()
	if flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	r, err := newPlanRunner(ctx, o)
	if err == nil {
		err = r.command(ctx, flag.Arg(0), flag.Args()[1:])
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "runner:", err)
		os.Exit(1)
	}
}
