package main

import "fmt"

// SpeedBar is the least ratio of lunard's figures to a peer's. A field of 0 sets no bar.
type SpeedBar struct {
	IOPS   float64
	PerCPU float64 // IOPS per CPU second
}

// The peers against which lunard has bars.
const (
	tgtdAIO  = "tgtd-aio"
	spdk     = "spdk"
	fioDsync = "fio-dsync"
)

// bars holds the bars against tgtd and the file system, by workload name.
var bars = map[string]map[string]SpeedBar{
	tgtdAIO: {
		"4k random read QD1 ×1":         {IOPS: 1.2},
		"4k random read QD1 ×8":         {IOPS: 1.3},
		"4k random read QD32 ×1":        {IOPS: 2.2, PerCPU: 4},
		"4k random write QD32 ×1":       {IOPS: 1.9, PerCPU: 2.5},
		"4k random read QD32 ×8":        {IOPS: 2.2, PerCPU: 4},
		"4k random write QD32 ×8":       {IOPS: 1.9, PerCPU: 2.5},
		"128k sequential read QD16 ×1":  {IOPS: 2.2, PerCPU: 2.2},
		"128k sequential write QD16 ×1": {IOPS: 3, PerCPU: 5},
		"128k sequential read QD16 ×8":  {IOPS: 2.2, PerCPU: 2.2},
		"128k sequential write QD16 ×8": {IOPS: 3, PerCPU: 5},
	},
	fioPlain: {
		"4k random read QD32 ×1 batched":  {IOPS: 0.9},
		"4k random write QD32 ×1 batched": {IOPS: 0.9},
		"4k random read QD32 ×8 batched":  {IOPS: 0.9},
		"4k random write QD32 ×8 batched": {IOPS: 0.9},
	},
	fioDsync: {
		"4k write into holes QD32":         {IOPS: 0.8},
		"4k write into shared blocks QD32": {IOPS: 0.8},
	},
}

// barBeside returns the bar for a workload against a peer. SPDK spends a whole core on polling for
// its speed at depth 1, so there lunard need only match its CPU time per command.
func barBeside(peer string, l Workload) SpeedBar {
	if peer != spdk || l.Batched {
		return bars[peer][l.String()]
	}
	if l.Depth == 1 {
		return SpeedBar{IOPS: 1, PerCPU: 1}
	}
	return SpeedBar{IOPS: 1, PerCPU: 2}
}

// PeerRatio is lunard's figures divided by a peer's.
type PeerRatio struct {
	IOPS, P50, P99 float64
	PerCPU         float64 // 0 if the peer's CPU time is not known
}

func ratio(mine, theirs Sample) PeerRatio {
	return PeerRatio{
		IOPS:   mine.IOPS / theirs.IOPS,
		P50:    mine.P50 / theirs.P50,
		P99:    mine.P99 / theirs.P99,
		PerCPU: theirs.CPU / mine.CPU,
	}
}

// verdict returns "met", "missed", or "" if there is no bar.
func (b SpeedBar) verdict(r PeerRatio) string {
	switch {
	case b == SpeedBar{}:
		return ""
	case r.IOPS < b.IOPS || r.PerCPU < b.PerCPU:
		return "missed"
	}
	return "met"
}

// formatRatio formats a ratio or a bar, with "–" for 0.
func formatRatio(value float64) string {
	if value == 0 {
		return "–"
	}
	return fmt.Sprintf("%.2f", value)
}
