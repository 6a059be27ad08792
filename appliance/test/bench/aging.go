package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// agingOptions are the flags of `bench aging`.
type agingOptions struct {
	bin, source, dir string
	parts            []string
	size             int64   // of the workload's image; the other parts take shares of it
	growth           []int64 // other sizes of that image
	images           int     // of the part "many"
	rounds           int
	seconds          float64
	countsOnly       bool
	format           api.SnapshotFormat // or "" for the default
}

// agingRun is one part of the suite, with a lab of its own.
type agingRun struct {
	agingOptions
	lab    *lab.Lab
	client string // the programs
	batch  string
	table  figureTable
}

// agingPart can be selected by its name.
type agingPart struct {
	name    string
	measure func(*agingRun, context.Context) error
}

var agingParts = []agingPart{
	{"workload", (*agingRun).measureWorkload},
	{"holes", (*agingRun).measureHoles},
	{"healed", (*agingRun).measureHealing},
	{"beside", (*agingRun).measureBesideLongWork},
	{"first", (*agingRun).measureBesideQEMU},
	{"many", (*agingRun).measureManyImages},
	{"increment", (*agingRun).measureIncrements},
	{"growth", (*agingRun).measureOtherSizes},
}

// selectRun parses the command line: that of the aging suite, of a slow disk, or of the other benchmarks.
func selectRun(args []string) (func(context.Context) error, error) {
	if len(args) > 0 && args[0] == "aging" {
		o, err := parseAging(args[1:])
		return func(ctx context.Context) error { return runAging(ctx, o) }, err
	}
	if len(args) == 2 && args[0] == slowDiskCommand {
		return func(ctx context.Context) error { return serveSlowDisk(ctx, args[1]) }, nil
	}
	o, err := parse(args)
	return func(ctx context.Context) error { return runBenchmark(ctx, o) }, err
}

// leastAgingMiB leaves each part an image of some size.
const leastAgingMiB = 64

func parseAging(args []string) (o agingOptions, err error) {
	var names []string
	for _, p := range agingParts {
		names = append(names, p.name)
	}
	flags := flag.NewFlagSet("bench aging", flag.ExitOnError)
	flags.StringVar(&o.bin, "bin", "build/bin", "`folder` of lunard and lunarctl")
	flags.StringVar(&o.source, "source", "appliance/test/bench", "`folder` of the C programs' sources")
	flags.StringVar(&o.dir, "dir", os.TempDir(), "`folder` for the disks: 5 times -mib, 4 times each of -growth")
	parts := flags.String("parts", strings.Join(names, ","), "comma-separated `names`")
	size := flags.String("mib", "2048", "`size` of the workload's image, a power of two")
	growth := flags.String("growth", "1024,10240", "comma-separated `sizes` in MiB, for the part growth")
	flags.IntVar(&o.images, "images", 100, "`number` of images of the part many")
	flags.IntVar(&o.rounds, "rounds", 5, "`number` of rounds; reads with a bar get 5 times as many, first writes 3 times")
	flags.Float64Var(&o.seconds, "seconds", 0.5, "`length` of each run of reads")
	flags.BoolVar(&o.countsOnly, "counts", false, "judge only the counts of workload, healed, first, many and growth")
	format := flags.String("snapshot-format", "", "`name`: reflink or copy-before-write; otherwise the default")
	_ = flags.Parse(args) // exits by itself
	o.format = api.SnapshotFormat(*format)
	if err := o.format.Check(); err != nil && o.format != "" {
		return o, fmt.Errorf("-snapshot-format: %w", err)
	}
	o.parts = strings.Split(*parts, ",")
	for _, name := range o.parts {
		if !slices.Contains(names, name) {
			return o, fmt.Errorf("-parts: there is no %q: use %s", name, strings.Join(names, ", "))
		}
	}
	if o.size, err = parseMiB(*size); err != nil || o.size&(o.size-1) != 0 {
		return o, fmt.Errorf("-mib takes a power of two from %d on", leastAgingMiB)
	}
	for text := range strings.SplitSeq(*growth, ",") {
		n, err := parseMiB(text)
		if err != nil {
			return o, fmt.Errorf("-growth: %w", err)
		}
		o.growth = append(o.growth, n)
	}
	if o.images < 4 || o.rounds < 1 || o.seconds <= 0 {
		return o, errors.New("-rounds and -seconds must be positive, and -images at least 4")
	}
	return o, nil
}

func parseMiB(text string) (int64, error) {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < leastAgingMiB {
		return 0, fmt.Errorf("%q is not a number from %d on", text, leastAgingMiB)
	}
	return n << 20, nil
}

// runAging prints a table for each part. A part that fails or misses a bar does not stop the others.
func runAging(ctx context.Context, o agingOptions) error {
	dir, err := os.MkdirTemp(o.dir, "lunar-aging")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary folder
	client, batch := filepath.Join(dir, "client"), filepath.Join(dir, "batch")
	err = errors.Join(compile(ctx, filepath.Join(o.source, "client", "client.c"), client, "-liscsi"),
		compile(ctx, filepath.Join(o.source, "client", "batch.c"), batch))
	if err != nil {
		return err
	}
	var failures []error
	for _, p := range agingParts {
		if !slices.Contains(o.parts, p.name) || ctx.Err() != nil {
			continue
		}
		r, began := &agingRun{agingOptions: o, client: client, batch: batch}, time.Now()
		err := r.inLab(filepath.Join(dir, p.name), func() error { return p.measure(r, ctx) })
		fmt.Printf("\n== %s, %.0f s\n", p.name, time.Since(began).Seconds())
		if missed := r.table.print(os.Stdout); missed > 0 {
			err = errors.Join(err, fmt.Errorf("%d bars are missed", missed))
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", p.name, err))
		}
	}
	return errors.Join(append(failures, ctx.Err())...)
}

// inLab calls fn while r.lab is a new lab in dir, and then frees its disks.
func (r *agingRun) inLab(dir string, fn func() error) error {
	l, err := openLab(dir, r.bin)
	if err != nil {
		return err
	}
	outer := r.lab
	r.lab = l
	err = fn()
	r.lab = outer
	return errors.Join(err, l.Close(), os.RemoveAll(dir))
}

// timed returns how long fn took.
func timed(fn func() error) (time.Duration, error) {
	began := time.Now()
	err := fn()
	return time.Since(began), err
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }
