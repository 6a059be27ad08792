// Command mirror measures a mirrored volume of this tree beside one of 0.8, which uses DRBD. Each has a cluster of two
// servers with disks in memory, and a witness. The client is qemu-img bench, which reaches a fully written image
// through the coordinator's iSCSI target. The servers are user-mode kernels, or with -beneath machines in QEMU.
//
// The two volumes take turns in each round, in alternating order. A ratio is the median of the ratios within each
// round. It exits 1 if a ratio misses its goal.
//
//	main.go       the workloads and the table
//	cluster.go    the volume, its image, and the client
//	usermode.go   servers in user-mode Linux
//	qemu.go       servers in QEMU, where system calls are counted too
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"lunar/appliance/test/lab"
)

const (
	readGoal  = 0.9
	writeGoal = 0.6
	// emulationDivisor shortens the workloads for servers in QEMU.
	emulationDivisor = 4
)

// workload is one row of the table.
type workload struct {
	write            bool
	kib, depth, many int
}

var workloads = []workload{
	{false, 4, 32, 6000},
	{false, 4, 1, 1000},
	{false, 1024, 4, 128},
	{true, 4, 32, 2000},
	{true, 4, 1, 400},
	{true, 1024, 4, 32},
}

func (w workload) String() string {
	kind := "reads"
	if w.write {
		kind = "writes"
	}
	return fmt.Sprintf("%d KiB %s, depth %d", w.kib, kind, w.depth)
}

type options struct {
	bin, oldBin, dir string
	beneath, kernel  string
	rounds           int
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "build/bin", "`folder` of this tree's lunard")
	flag.StringVar(&o.oldBin, "old", "", "`folder` of the lunard of 0.8")
	flag.StringVar(&o.dir, "dir", "build/bench-mirror", "`folder` for the nodes' state and logs; emptied first")
	flag.StringVar(&o.beneath, "beneath", "", "`path` of the program beneath, to run the servers in QEMU")
	flag.StringVar(&o.kernel, "kernel", "", "`folder` of the kernel for beneath")
	flag.IntVar(&o.rounds, "rounds", 15, "rounds of each workload")
	flag.Parse()
	if o.oldBin == "" || o.rounds < 1 || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-mirror:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) (err error) {
	if err := os.RemoveAll(o.dir); err != nil {
		return err
	}
	var clusters [2]*cluster // this tree's, and that of 0.8
	var failures [2]error
	var starting sync.WaitGroup
	for i, name := range []string{"new", "old"} {
		l, openErr := lab.Open(filepath.Join(o.dir, name), []string{o.bin, o.oldBin}[i])
		if failures[i] = openErr; openErr != nil {
			continue
		}
		l.NoReadCache = true
		defer func() { err = errors.Join(err, l.Close()) }() //nolint:gocritic // both labs last for the whole run
		starting.Go(func() { clusters[i], failures[i] = startCluster(ctx, l, o) })
	}
	starting.Wait()
	if err := errors.Join(failures[:]...); err != nil {
		return err
	}
	defer func() { // a last node would otherwise wait for the database
		for _, c := range clusters {
			c.powerOff()
		}
	}()
	fmt.Printf("%-26s %8s %8s %18s  %s\n", "", "IOPS", "of 0.8", "ratio (quartiles)", "gates' system calls per request")
	var missed error
	for _, w := range workloads {
		if o.beneath != "" {
			w.many /= emulationDivisor
		}
		seconds, err := measure(ctx, clusters, w, o.rounds)
		if err != nil {
			return err
		}
		calls, err := clusters[0].countCalls(ctx, w)
		if err != nil {
			return err
		}
		missed = errors.Join(missed, report(w, seconds, calls))
	}
	return missed
}

// measure returns the times of each cluster, by round. A first round only warms up.
func measure(ctx context.Context, clusters [2]*cluster, w workload, rounds int) (seconds [2][]float64, err error) {
	for round := range 1 + rounds {
		for turn := range clusters {
			i := (round + turn) % len(clusters)
			took, err := clusters[i].runClient(ctx, w)
			if err != nil {
				return seconds, err
			}
			if round > 0 {
				seconds[i] = append(seconds[i], took)
			}
		}
	}
	// A mirror that had lost a copy would have been measured without its second write.
	for _, c := range clusters {
		if err := c.check(ctx); err != nil {
			return seconds, fmt.Errorf("after %v: %w", w, err)
		}
	}
	return seconds, nil
}

// report prints a workload's row, and returns an error if it has missed its goal.
func report(w workload, seconds [2][]float64, calls string) error {
	var ratios []float64
	for round, took := range seconds[0] {
		ratios = append(ratios, seconds[1][round]/took)
	}
	ratio := quartile(ratios, 2)
	fmt.Printf("%-26v %8.0f %8.0f %6.2f (%.2f–%.2f)  %s\n", w, float64(w.many)/quartile(seconds[0], 2),
		float64(w.many)/quartile(seconds[1], 2), ratio, quartile(ratios, 1), quartile(ratios, 3), calls)
	goal := readGoal
	if w.write {
		goal = writeGoal
	}
	if ratio < goal {
		return fmt.Errorf("%v: %.2f of 0.8's mirror, goal %.1f", w, ratio, goal)
	}
	return nil
}

func quartile(values []float64, n int) float64 {
	return slices.Sorted(slices.Values(values))[len(values)*n/4]
}
