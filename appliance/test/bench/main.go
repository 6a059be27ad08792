package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"lunar/appliance/test/lab"
)

type benchOptions struct {
	bin, source, dir string
	spdk             string // SPDK's iscsi_tgt, or ""
	api              bool
	peers            []string       // beside those of the rows
	only             *regexp.Regexp // of the rows' names
	list             bool
	rounds           int
	seconds          float64
	growth           bool
	snapshot         string // "writes", "holds" or ""
	size             int64  // of the images of -snapshot
	unit             int    // allocation unit of -snapshot; 0 is the default
}

// statusMissed is the exit status when everything was measured and a goal was missed.
const statusMissed = 3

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
		if errors.Is(err, errBarMissed) {
			os.Exit(statusMissed)
		}
		os.Exit(1)
	}
}

func parse(args []string) (benchOptions, error) {
	var o benchOptions
	var peers, only string
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	flags.StringVar(&o.bin, "bin", "build/bin", "`folder` of lunard, lunarctl and gotgt")
	flags.StringVar(&o.source, "source", "appliance/test/bench", "`folder` of the C programs' sources")
	flags.StringVar(&o.dir, "dir", os.TempDir(), "`folder` for the disks, which need 10 GiB")
	flags.StringVar(&peers, "peers", "", "comma-separated `names` of further targets: lunard=FOLDER is another build; "+
		"the basic rows also take gotgt, tgtd-rdwr, floor-pread, floor-ring and floor-null, which bound what any "+
		"target can do at depth 1 (pread, null: one connection), and floor-deep, which does so for queues of 4 KiB")
	flags.StringVar(&o.spdk, "spdk", "", "SPDK's iscsi_tgt, a `program` that was built with io_uring")
	flags.StringVar(&only, "rows", "", "regular `expression` that selects rows by name, such as \"^local/thin/.*QD32\"")
	flags.BoolVar(&o.list, "list", false, "print the names of the selected rows, and measure nothing")
	flags.BoolVar(&o.api, "api", false, "measure lunard's latency beside other work, with and without raised lanes")
	flags.IntVar(&o.rounds, "rounds", 5, "`number` of rounds")
	flags.Float64Var(&o.seconds, "seconds", 0.2, "`length` of each run")
	flags.BoolVar(&o.growth, "growth", false, "measure lunard alone, with up to 1,000 LUNs and sessions")
	flags.StringVar(&o.snapshot, "snapshot", "", "measure two nodes: `writes` after a snapshot, or holds of I/O by snapshots")
	flags.IntVar(&o.unit, "unit", 0, "allocation unit in `bytes` for first writes after a snapshot; "+
		"with 4096 lunard copies as much as fio, but the bar is for the default")
	mib := flags.Int64("mib", imageSize>>20, "`size` of the images of -snapshot")
	_ = flags.Parse(args) // exits by itself
	if o.size = *mib << 20; o.size <= 0 || !slices.Contains([]string{"", "writes", "holds"}, o.snapshot) {
		return o, errors.New("-snapshot takes writes or holds, and -mib a positive number")
	}
	o.peers = strings.FieldsFunc(peers, func(r rune) bool { return r == ',' })
	var err error
	if o.only, err = regexp.Compile(only); err != nil {
		return o, fmt.Errorf("-rows: %w", err)
	}
	if o.rounds < 1 || o.seconds <= 0 {
		return o, errors.New("-rounds and -seconds must be positive")
	}
	return o, nil
}

// openLab returns a lab whose nodes have no read cache, because a hit cannot be compared with a read from a disk.
func openLab(dir, bin string) (*lab.Lab, error) {
	l, err := lab.Open(dir, bin)
	if err != nil {
		return nil, err
	}
	l.NoReadCache = true
	return l, nil
}

func runBenchmark(ctx context.Context, o benchOptions) (err error) {
	sections := o.selectSections(benchTable())
	if len(sections) == 0 {
		return fmt.Errorf("-rows: %q matches no row; -list prints their names", o.only)
	}
	if o.list {
		for _, s := range sections {
			for _, row := range s.rows {
				fmt.Println(row.name)
			}
		}
		return nil
	}
	dir, err := os.MkdirTemp(o.dir, "lunar-bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary folder
	l, err := openLab(dir, o.bin)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	programs, err := compilePrograms(ctx, o, l)
	switch {
	case err != nil:
		return err
	case o.snapshot != "":
		return measureSnapshots(ctx, o, l, programs.client)
	case o.growth:
		return measureGrowth(ctx, l, programs.client, o.seconds)
	case o.api:
		return measureAPI(ctx, o, l, programs.client)
	}
	return compareTargets(ctx, o, programs, sections)
}
