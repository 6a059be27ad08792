package main

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestCPUSeconds(t *testing.T) {
	own := func() float64 {
		var now unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now); err != nil {
			t.Fatal(err)
		}
		return time.Duration(now.Nano()).Seconds()
	}
	before := own()
	got, err := cpuSeconds(os.Getpid())
	if after := own(); err != nil || got < before || got > after {
		t.Errorf("got %v, %v, want %v to %v", got, err, before, after)
	}
	if _, err := cpuSeconds(1 << 23); err == nil { // above the kernel's highest ID
		t.Error("no error for a process that does not exist")
	}
}

func TestMedians(t *testing.T) {
	got := medians([]Sample{{IOPS: 3, P50: 1}, {IOPS: 1, P50: 9}, {IOPS: 2, P50: 5}})
	if got.IOPS != 2 || got.P50 != 5 {
		t.Errorf("got %+v", got)
	}
	if got := median([]float64{4, 1, 3, 2}); got != 2.5 {
		t.Errorf("even count: got %v, want 2.5", got)
	}
}

func TestVerdict(t *testing.T) {
	result := rowResult{
		{lunardName, []Sample{{IOPS: 5000, CPU: 6, Flushes: 0.2}}},
		{spdkAIO, []Sample{{IOPS: 4000, CPU: 9}}},
		{spdkUring, []Sample{{IOPS: 10000, CPU: 18}}},
		{tgtdAIO, []Sample{{IOPS: 5000}}},
		{noCache, []Sample{{CPU: 5}}},
	}
	for _, c := range []struct {
		bar  SpeedBar
		want string
	}{
		{rateBar(tgtdAIO, 1), "rate ÷ tgtd-aio 1.00 met"},
		{rateBar(spdk, 1), "rate ÷ spdk-uring 0.50 MISSED"},
		{SpeedBar{figure: perCPURatio, peer: spdk, limit: 2}, "IOPS per CPU second ÷ spdk-aio 1.50 MISSED"},
		{SpeedBar{figure: coresUsed, limit: 0.25}, "cores 0.30 MISSED"},
		{SpeedBar{figure: diskFlushes, limit: 0.2}, "flushes per command 0.20 met"},
		{SpeedBar{figure: cpuRatio, peer: noCache, limit: 1.3, atMost: true}, "CPU per command ÷ no cache 1.20 met"},
		{SpeedBar{figure: iopsRatio, peer: tgtdAIO, limit: 0.9, atMost: true}, "rate ÷ tgtd-aio 1.00 MISSED"},
		{rateBar(fioPlain, 1), "rate ÷ fio – not checked"},
	} {
		v := c.bar.judge("row", result)
		if got := v.figure + " " + v.value + " " + v.outcome; got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// The medians of the sides come from different rounds, and their ratio would be 0.4.
func TestRatiosArePairedByRound(t *testing.T) {
	result := rowResult{
		{lunardName, []Sample{{IOPS: 10}, {IOPS: 20}, {IOPS: 90}}},
		{fioPlain, []Sample{{IOPS: 20}, {IOPS: 50}, {IOPS: 180}}},
	}
	if got := result.paired(iopsRatio, result[1]); got != 0.5 {
		t.Errorf("got %v, want 0.5", got)
	}
}

func TestReportShowsFasterSPDKAndAddedLatency(t *testing.T) {
	result := rowResult{
		{lunardName, []Sample{{IOPS: 100, P50: 90}}}, {spdkAIO, []Sample{{IOPS: 200}}},
		{spdkUring, []Sample{{IOPS: 50}}}, {fioPlain, []Sample{{IOPS: 400, P50: 50}}},
	}
	var b strings.Builder
	result.print(&b, "row", random(4096, 1))
	text := b.String()
	if !strings.Contains(text, spdkAIO) || strings.Contains(text, spdkUring) || !strings.Contains(text, "adds 40 µs") {
		t.Errorf("got:\n%s", text)
	}
}

func TestSidesTakeTurns(t *testing.T) {
	var order string
	row := benchRow{mine: "a", peers: []rowSide{{name: "b"}, {name: "c"}}, bars: []SpeedBar{rateBar("b", 1)}}
	row.method = func(r rowRun, _ context.Context) (Sample, error) {
		order += r.target.Name
		return Sample{IOPS: float64(r.target.Name[0])}, nil
	}
	start := func(name string) (rowRun, error) { return rowRun{target: &Target{Name: name}}, nil }
	report := rowReport{out: io.Discard}
	report.measure(t.Context(), row, 3, start)
	if err := report.finish(); order != "abccbaabc" || !errors.Is(err, errBarMissed) {
		t.Errorf("order %s, %v", order, err)
	}
	row.method = func(rowRun, context.Context) (Sample, error) { return Sample{}, os.ErrClosed }
	report.measure(t.Context(), row, 1, start)
	if err := report.finish(); !errors.Is(err, os.ErrClosed) || errors.Is(err, errBarMissed) {
		t.Errorf("a failure beside a missed goal gives %v", err)
	}
}

func selectedRows(t *testing.T, args ...string) (rows []benchRow) {
	o, err := parse(args)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range o.selectSections(benchTable()) {
		rows = append(rows, s.rows...)
	}
	return rows
}

// A goal whose peer is not in its row would never be checked.
func TestRowsHaveUniqueNamesAndThePeersOfTheirGoals(t *testing.T) {
	seen := map[string]bool{}
	for _, row := range selectedRows(t, "-spdk", "iscsi_tgt") {
		if seen[row.name] {
			t.Errorf("two rows are named %q", row.name)
		}
		seen[row.name] = true
		for _, bar := range row.bars {
			named := func(p rowSide) bool { return peerFamily(p.name) == bar.peer }
			if bar.peer != "" && !slices.ContainsFunc(row.peers, named) {
				t.Errorf("%s lacks the peer %s", row.name, bar.peer)
			}
		}
	}
}

func TestSelectedRowsHaveTheGoalsOfTheirDisk(t *testing.T) {
	rows := selectedRows(t, "-rows", "4M sequential read", "-peers", "gotgt,lunard=old")
	if len(rows) != 2 || rows[1].name != "1ms/shapes/4M sequential read QD1 ×1 batched" {
		t.Fatalf("got %+v", rows)
	}
	if len(rows[0].bars) != 0 || len(rows[1].bars) != 1 {
		t.Errorf("goals: %v on the local disk, %v on the slow disk", rows[0].bars, rows[1].bars)
	}
	if peers := rows[0].peers; len(peers) != 2 || peers[1].name != "lunard=old" {
		t.Errorf("peers: %+v", peers)
	}
}

func TestParseFio(t *testing.T) {
	const report = `{"jobs":[{"write":{"iops":1234.5,"total_ios":900,
		"lat_ns":{"percentile":{"50.000000":7000,"99.000000":90000}}}}]}`
	got, err := parseFio([]byte(report))
	if want := (Sample{IOPS: 1234.5, Completed: 900, P50: 7, P99: 90}); err != nil || got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	if read, err := parseFio([]byte(strings.Replace(report, "write", "read", 1))); err != nil || read != got {
		t.Errorf("reads: got %+v, %v, want %+v", read, err, got)
	}
	for _, bad := range []string{"", "{}", `{"jobs":[{"write":{"total_ios":0}}]}`} {
		if _, err := parseFio([]byte(bad)); err == nil {
			t.Errorf("%q: no error", bad)
		}
	}
}

func TestFloorTakes(t *testing.T) {
	cases := []struct {
		target      string
		depth       int
		connections int
		want        bool
	}{
		{"lunard", 32, 8, true},
		{"floor-ring", 1, 8, true},
		{"floor-ring", 2, 1, false},
		{"floor-ring", 1, 65, false},
		{"floor-deep", 32, 8, true},
		{"floor-deep", 32, 9, false},
		{"floor-pread", 1, 1, true},
		{"floor-pread", 1, 8, false},
		{"floor-null", 1, 8, false},
	}
	for _, c := range cases {
		err := checkSupported(c.target, Workload{Depth: c.depth, Connections: c.connections})
		if (err == nil) != c.want {
			t.Errorf("%s, depth %d, %d connections: %v", c.target, c.depth, c.connections, err)
		}
	}
}
