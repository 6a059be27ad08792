package main

import (
	"cmp"
	"fmt"
)

// SpeedBar is the least ratio of lunard's IOPS to a peer's. 0 sets no bar.
type SpeedBar struct{ IOPS float64 }

// Names of peers.
const (
	tgtdAIO  = "tgtd-aio"
	spdk     = "spdk"
	fioDsync = "fio-dsync"
)

// barBeside returns the bar against a peer, for every workload. The ratios to peers other than SPDK depend too much
// on the machine to have a bar.
func barBeside(peer string) SpeedBar {
	if peer == spdk {
		return SpeedBar{IOPS: 1}
	}
	return SpeedBar{}
}

// PeerRatio is lunard's figures divided by a peer's.
type PeerRatio struct {
	IOPS, P50, P99 float64
	PerCPU         float64 // 0 if the peer's CPU time is not known
}

func ratio(mine, theirs Sample) PeerRatio {
	return PeerRatio{
		IOPS:   cmp.Or(theirs.PairedRatio, mine.IOPS/theirs.IOPS),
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
	case r.IOPS < b.IOPS:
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
