package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"lunar/appliance/test/lab"
)

type benchOptions struct {
	bin, source, dir string
	firstDir         string // for the disks of first writes
	spdk             string // SPDK's iscsi_tgt, or ""
	api              bool
	targets          []string
	connections      []int
	only             *regexp.Regexp // of the loads' names
	rounds           int
	seconds          float64
	redirected       bool
	growth           bool
	snapshot         string // "writes", "holds" or ""
	size             int64  // of the images of -snapshot
	unit             int    // allocation unit of first writes after a snapshot; 0 is the default
}

func main() {
	run, err := selectRun(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func parse(args []string) (benchOptions, error) {
	var o benchOptions
	var connections, targets, only string
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	flags.StringVar(&o.bin, "bin", "build/bin", "`folder` of lunard, lunarctl and gotgt")
	flags.StringVar(&o.source, "source", "appliance/test/bench", "`folder` of the C programs' sources")
	flags.StringVar(&o.dir, "dir", os.TempDir(), "`folder` for the disks, 3 GiB each")
	flags.StringVar(&o.firstDir, "first-dir", "/dev/shm", "`folder` for the disks of first writes, 2.5 GiB each")
	flags.StringVar(&targets, "targets", "lunard,tgtd-aio,tgtd-rdwr,gotgt",
		"comma-separated `names`; lunard=FOLDER is another build of lunard; floor-pread, floor-ring and floor-null "+
			"bound what any target can do at depth 1 (pread, null: one connection), floor-deep with queues of 4 KiB")
	flags.StringVar(&o.spdk, "spdk", "", "SPDK's iscsi_tgt, a `program`: one more target")
	flags.StringVar(&connections, "connections", "1,8", "comma-separated `numbers`")
	flags.StringVar(&only, "loads", "", "`expression` that the names of the loads match, such as \"4k .* QD1 \"; "+
		"\"batched\" are those of the batching client, \"×.$\" those of libiscsi, \" into \" first writes")
	flags.BoolVar(&o.api, "api", false, "measure lunard's latency beside other work, with and without raised lanes")
	flags.IntVar(&o.rounds, "rounds", 15,
		"`number` of rounds; fio, tgtd, gotgt and first writes run in every fifth")
	flags.Float64Var(&o.seconds, "seconds", 0.3, "`length` of each run")
	flags.BoolVar(&o.growth, "growth", false, "measure lunard alone, with up to 1,000 LUNs and sessions")
	flags.BoolVar(&o.redirected, "redirected", false, "measure two nodes: redirected I/O beside I/O through the coordinator")
	flags.StringVar(&o.snapshot, "snapshot", "", "measure two nodes: `writes` after a snapshot, or holds of I/O by snapshots")
	flags.IntVar(&o.unit, "unit", 0, "allocation unit in `bytes` for first writes after a snapshot; "+
		"with 4096 lunard copies as much as fio, but the bar is for the default")
	mib := flags.Int64("mib", imageSize>>20, "`size` of the images of -snapshot")
	_ = flags.Parse(args) // exits by itself
	if o.size = *mib << 20; o.size <= 0 || !slices.Contains([]string{"", "writes", "holds"}, o.snapshot) {
		return o, errors.New("-snapshot takes writes or holds, and -mib a positive number")
	}
	o.targets = strings.Split(targets, ",")
	if o.spdk != "" && !slices.Contains(o.targets, spdk) {
		o.targets = append(o.targets, spdk)
	}
	for text := range strings.SplitSeq(connections, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return o, fmt.Errorf("-connections: %q is not a positive number", text)
		}
		o.connections = append(o.connections, n)
	}
	var err error
	if o.only, err = regexp.Compile(only); err != nil {
		return o, fmt.Errorf("-loads: %w", err)
	}
	if o.rounds < 1 || o.seconds <= 0 {
		return o, errors.New("-rounds and -seconds must be positive")
	}
	return o, nil
}

func runBenchmark(ctx context.Context, o benchOptions) (err error) {
	dir, err := os.MkdirTemp(o.dir, "lunar-bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary folder
	l, err := lab.Open(dir, o.bin)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	client := l.Path("client")
	if err := compile(ctx, filepath.Join(o.source, "client", "client.c"), client, "-liscsi"); err != nil {
		return err
	}
	if o.snapshot != "" {
		return measureSnapshots(ctx, o, l, client)
	}
	if o.redirected {
		return measureRedirected(ctx, o, l, client)
	}
	if o.growth {
		return measureGrowth(ctx, l, client, o.seconds)
	}
	if o.api {
		return measureAPI(ctx, o, l, client)
	}
	order, first, err := o.selectedLoads()
	if err != nil {
		return err
	}
	missed := 0
	if len(order) > 0 {
		results, err := compareTargets(ctx, o, l, client, order)
		if err != nil {
			return err
		}
		missed += results.report(os.Stdout, order, append(slices.Clone(o.targets), fioPlain))
	}
	lunards := slices.DeleteFunc(slices.Clone(o.targets), notLunard)
	if len(first) > 0 && len(lunards) > 0 {
		b := firstWriteBench{benchOptions: o, client: client, lunards: lunards, order: first}
		results, err := b.run(ctx)
		if err != nil {
			return err
		}
		fmt.Println()
		results.report(os.Stdout, first, append(lunards, fioDsync, fioPlain))
	}
	if o.spdk == "" {
		fmt.Println("\nNo bar was checked: the bars are SPDK's IOPS, and need -spdk (make bench SPDK=PROGRAM).")
	}
	if missed > 0 {
		return fmt.Errorf("%d bars are missed", missed)
	}
	return nil
}

func notLunard(target string) bool {
	return target != lunardName && !strings.HasPrefix(target, lunardName+"=")
}

// compareTargets starts the targets, fills their LUNs and measures the loads of order.
func compareTargets(
	ctx context.Context, o benchOptions, l *lab.Lab, client string, order []Workload,
) (results MedianTable, err error) {
	f := targetSet{lab: l, source: o.source, spdk: o.spdk}
	defer func() { err = errors.Join(err, f.close()) }()
	if err := f.start(ctx, o.targets); err != nil {
		return nil, err
	}
	if err := fill(ctx, client, f.targets); err != nil {
		return nil, err
	}
	c := targetComparison{benchOptions: o, client: client, batch: l.Path("batch"), started: f.targets, order: order}
	if err := compile(ctx, filepath.Join(o.source, "client", "batch.c"), c.batch); err != nil {
		return nil, err
	}
	if err := c.check(ctx); err != nil {
		return nil, err
	}
	return c.run(ctx)
}

// selectedLoads returns the requested workloads: those for all targets, and those of first.go.
func (o benchOptions) selectedLoads() (all, first []Workload, err error) {
	other := func(l Workload) bool { return !o.only.MatchString(l.String()) }
	all = slices.DeleteFunc(loads(o.connections), other)
	first = slices.DeleteFunc(firstLoads(), other)
	if len(all)+len(first) == 0 {
		return nil, nil, fmt.Errorf("-loads: %q matches no load; names are like %q", o.only, firstLoads()[0])
	}
	for _, l := range all {
		for _, target := range o.targets {
			if err := checkSupported(target, l); err != nil {
				return nil, nil, err
			}
		}
	}
	return all, first, nil
}

// wholeLUN fills a LUN once when it is run with a duration of 0.
var wholeLUN = Workload{Write: true, Block: 1 << 20, Depth: 8, Connections: 1}

// fill writes each LUN once, so that reads reach the disk and writes find their blocks allocated.
func fill(ctx context.Context, client string, targets []Target) error {
	for _, t := range targets {
		load := wholeLUN
		if strings.HasPrefix(t.Name, floorPrefix) {
			load.Block, load.Depth = 256<<10, 1
		}
		if _, err := t.measure(ctx, client, load, 0); err != nil {
			return fmt.Errorf("fill %s: %w", t.Name, err)
		}
	}
	return nil
}
