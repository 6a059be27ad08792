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
	for _, c := range []struct {
		peer string
		iops float64
		want string
	}{{spdk, 100, "met"}, {spdk, 99, "missed"}, {tgtdAIO, 1, ""}, {fioPlain, 1, ""}, {fioDsync, 1, ""}} {
		got := barBeside(c.peer).verdict(ratio(Sample{IOPS: c.iops, CPU: 9}, Sample{IOPS: 100, CPU: 1}))
		if got != c.want {
			t.Errorf("%v %% of %s: got %q, want %q", c.iops, c.peer, got, c.want)
		}
	}
}

// A peer that runs only while the machine is slow must not look slow.
func TestRatiosArePairedByRound(t *testing.T) {
	var load Workload
	samples := SampleSet{}
	samples.addRound(load, map[string]Sample{lunardName: {IOPS: 10}, fioPlain: {IOPS: 20}})
	samples.addRound(load, map[string]Sample{lunardName: {IOPS: 90}})
	table := samples.medians()
	mine := table[load][lunardName]
	if got, share := ratio(mine, table[load][fioPlain]).IOPS, table.shareOfFio(load, mine); got != 0.5 || share != 0.5 {
		t.Errorf("ratio %v and share %v, want 0.5", got, share)
	}
}

func TestJudgeCountsMissedBars(t *testing.T) {
	order := loads([]int{1})
	results := MedianTable{}
	for _, l := range order {
		results[l] = map[string]Sample{
			lunardName: {IOPS: 100, CPU: 1}, spdk: {IOPS: 10, CPU: 10}, "gotgt": {IOPS: 1000, CPU: 1},
		}
	}
	results[order[4]][lunardName] = Sample{IOPS: 1, CPU: 1}
	var table strings.Builder
	if missed := results.report(&table, order, []string{lunardName, spdk, "gotgt"}); missed != 1 {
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
