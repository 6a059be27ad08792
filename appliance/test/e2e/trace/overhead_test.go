package trace

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// roundSeconds is how long each daemon is measured each round.
const roundSeconds = "2"

// TestOverhead measures the cost of tracing with 4 KiB random reads at depth 32. A daemon without
// tracing and one with full tracing alternate LUNAR_TRACE_ROUNDS times. Only one runs at a time,
// because the BPF programs see all I/O. The test only reports, since other load would make a bar
// unreliable.
func TestOverhead(t *testing.T) {
	rounds, err := strconv.Atoi(os.Getenv("LUNAR_TRACE_ROUNDS"))
	if err != nil {
		t.Skip("make suite NAME=trace LUNAR_TRACE_ROUNDS=10 runs it")
	}
	ctx, l := labtest.Open(t, limit, "iscsi-perf", "mkfs.xfs", "qemu-io")
	modes := []string{"off", "on", "watched"}[:2+min(len(os.Getenv("LUNAR_TRACE_WATCHED")), 1)]
	daemons := make([]*lab.Lunard, len(modes))
	for i, mode := range modes {
		daemons[i] = overheadDaemon(ctx, t, l, mode)
	}
	iops, cpu := make([][]float64, len(modes)), make([][]float64, len(modes))
	for range rounds {
		for i, n := range daemons {
			labtest.Check(t, n.Start(ctx))
			stop := func() {}
			if modes[i] == "watched" {
				stop = startTracing(ctx, n)
			}
			before := busyTicks(t)
			got := perf(ctx, t, n)
			iops[i] = append(iops[i], got)
			cpu[i] = append(cpu[i], (busyTicks(t)-before)/got)
			stop()
			labtest.Check(t, n.Stop())
		}
	}
	for i, mode := range modes {
		t.Logf("%-8s median %6.0f IOPS, of the round's `off` %s; the machine's CPU per I/O %s",
			mode, median(iops[i]), ratio(iops[i], iops[0]), ratio(cpu[i], cpu[0]))
	}
}

// ratio formats the median, minimum and maximum of the per-round ratios.
func ratio(values, of []float64) string {
	var all []float64
	for i := range values {
		all = append(all, values[i]/of[i])
	}
	return fmt.Sprintf("%.4f (%.4f to %.4f)", median(all), slices.Min(all), slices.Max(all))
}

// busyTicks returns the CPU time of the whole machine, including interrupts and the initiator.
func busyTicks(t *testing.T) float64 {
	t.Helper()
	text, err := os.ReadFile("/proc/stat")
	labtest.Check(t, err)
	fields := strings.Fields(strings.SplitN(string(text), "\n", 2)[0])
	var sum float64
	for i, f := range fields[1:8] {
		n, err := strconv.ParseFloat(f, 64)
		labtest.Check(t, err)
		if i != 3 && i != 4 { // idle and waiting for I/O
			sum += n
		}
	}
	return sum
}

func overheadDaemon(ctx context.Context, t *testing.T, l *lab.Lab, mode string) *lab.Lunard {
	t.Helper()
	disk, err := l.Loop("disk-"+mode, 512*mib)
	labtest.Check(t, err)
	l.NoReadCache = true
	extra := "\n[engine]\nrings = 1\n"
	if mode == "off" {
		extra += "\n[trace]\ncommands = false\nbpf = \"off\"\n"
	}
	n, err := l.Lunard(ctx, lab.Config{Name: mode, Extra: extra})
	labtest.Check(t, err)
	e, err := n.ServeImage(ctx, disk.Path, "256MiB", target)
	labtest.Check(t, err)
	for at := range int64(16) { // a transfer is bounded
		_, err = lab.QemuIO(ctx, e.URLs[0], fmt.Sprintf("write -P 7 %d 16M", at*16*mib))
		labtest.Check(t, err)
	}
	labtest.Check(t, n.Stop())
	return n
}

// startTracing follows the daemon's I/O as `lunarctl trace io` does, until stop is called.
func startTracing(ctx context.Context, n *lab.Lunard) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	client := api.NewClient(n.Socket)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = client.TraceIO(ctx, api.TraceQuery{Slowest: 10, Interval: api.MinTraceInterval * 10}, func(api.TraceIO) error { return nil })
	}()
	return func() { cancel(); <-done; client.Close() }
}

var average = regexp.MustCompile(`iops average (\d+)`)

func perf(ctx context.Context, t *testing.T, n *lab.Lunard) float64 {
	t.Helper()
	out, err := lab.Run(ctx, "iscsi-perf", "-m", "32", "-b", "8", "-r", "-t", roundSeconds, n.Export(target, 0).URLs[0])
	labtest.Check(t, err)
	all := average.FindAllStringSubmatch(out, -1)
	if len(all) == 0 {
		t.Fatalf("iscsi-perf says %q", out)
	}
	got, err := strconv.ParseFloat(all[len(all)-1][1], 64)
	labtest.Check(t, err)
	return got
}

func median(all []float64) float64 {
	all = slices.Clone(all)
	slices.Sort(all)
	return (all[(len(all)-1)/2] + all[len(all)/2]) / 2
}
