package main

import (
	"slices"
	"strings"
	"testing"
)

func TestParseStat(t *testing.T) {
	stat := "42 (a b) c) S 1 1 1 0 -1 4194304 100 0 0 0 250 75 0 0 20 0 9 0 1 2 3"
	got, err := parseStat(stat)
	if err != nil || got != 3.25 {
		t.Errorf("got %v, %v, want 3.25", got, err)
	}
	for _, bad := range []string{"", "42 (x) S 1", strings.Replace(stat, "250", "x", 1)} {
		if _, err := parseStat(bad); err == nil {
			t.Errorf("%q: no error", bad)
		}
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
	deep := Workload{Random: true, Block: 4 << 10, Depth: 32, Connections: 1}
	single, holes := deep, deep
	single.Depth = 1
	holes.Write, holes.Into = true, "holes"
	cases := []struct {
		name         string
		load         Workload
		peer         string
		mine, theirs Sample
		want         string
	}{
		{"met", deep, tgtdAIO, Sample{IOPS: 22, CPU: 1}, Sample{IOPS: 10, CPU: 4}, "met"},
		{"slower", deep, tgtdAIO, Sample{IOPS: 21, CPU: 1}, Sample{IOPS: 10, CPU: 4}, "missed"},
		{"too much CPU", deep, tgtdAIO, Sample{IOPS: 22, CPU: 1}, Sample{IOPS: 10, CPU: 3.9}, "missed"},
		{"CPU is only told", single, tgtdAIO, Sample{IOPS: 12, CPU: 9}, Sample{IOPS: 10, CPU: 1}, "met"},
		{"no bar", deep, "gotgt", Sample{IOPS: 1, CPU: 9}, Sample{IOPS: 10, CPU: 1}, ""},
		{"first write, met", holes, fioDsync, Sample{IOPS: 8, CPU: 1}, Sample{IOPS: 10}, "met"},
		{"first write, slower", holes, fioDsync, Sample{IOPS: 7, CPU: 1}, Sample{IOPS: 10}, "missed"},
	}
	for _, c := range cases {
		if got := barBeside(c.peer, c.load).verdict(ratio(c.mine, c.theirs)); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// Each bar is for a load that exists, and each load of libiscsi has one beside tgtd, but for writes
// at depth 1, which have SPDK's alone. Each batched load at depth 32 has one beside fio.
func TestBarsHaveLoads(t *testing.T) {
	names := map[string]bool{}
	for _, l := range slices.Concat(loads([]int{1, 8}), firstLoads()) {
		names[l.String()] = true
		if l.Into != "" {
			continue
		}
		if _, ok := bars[tgtdAIO][l.String()]; !ok && !l.Batched && (l.Depth > 1 || !l.Write) {
			t.Errorf("%s has no bar beside %s", l, tgtdAIO)
		}
		if l.Batched && l.Depth == 32 && barBeside(fioPlain, l).IOPS != 0.9 {
			t.Errorf("%s has no bar of 0.9 beside %s", l, fioPlain)
		}
	}
	for peer, byLoad := range bars {
		for name := range byLoad {
			if !names[name] {
				t.Errorf("%s: bar for %q, which is no load", peer, name)
			}
		}
	}
}

func TestJudgeCountsMissedBars(t *testing.T) {
	order := loads([]int{1})
	results := MedianTable{}
	for _, l := range order {
		results[l] = map[string]Sample{
			lunardName: {IOPS: 100, CPU: 1}, tgtdAIO: {IOPS: 10, CPU: 10}, "gotgt": {IOPS: 1000, CPU: 1},
		}
	}
	results[order[4]][lunardName] = Sample{IOPS: 1, CPU: 1}
	var table strings.Builder
	if missed := results.report(&table, order, []string{lunardName, tgtdAIO, "gotgt"}); missed != 1 {
		t.Errorf("%d bars missed, want 1", missed)
	}
	if got := strings.Count(table.String(), "missed"); got != 1 {
		t.Errorf("the table says %d times that a bar is missed, want once:\n%s", got, &table)
	}
}

func TestLoads(t *testing.T) {
	all := slices.Concat(loads([]int{1, 8}), firstLoads())
	if len(all) != 28 {
		t.Fatalf("%d loads, want 28", len(all))
	}
	if got, want := all[0].String(), "4k random read QD1 ×1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := all[21].String(), "4k write into holes QD32"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestParseFio(t *testing.T) {
	const report = `{"jobs":[{"write":{"iops":1234.5,"total_ios":900,
		"clat_ns":{"percentile":{"50.000000":7000,"99.000000":90000}}}}]}`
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

func TestBarsBesideSPDK(t *testing.T) {
	for _, l := range loads([]int{1, 8}) {
		want := SpeedBar{IOPS: 1, PerCPU: 2}
		if l.Depth == 1 {
			want.PerCPU = 1
		}
		if l.Batched {
			want = SpeedBar{}
		}
		if got := barBeside(spdk, l); got != want {
			t.Errorf("%s: got %+v, want %+v", l, got, want)
		}
	}
}
