package main

import (
	"fmt"
	"slices"
	"strings"
)

// speedFigure is a number that a row yields for lunard.
type speedFigure struct {
	name string
	// of computes it from one round's runs. A figure of lunard alone ignores theirs.
	of func(mine, theirs Sample) float64
}

var (
	iopsRatio   = speedFigure{"rate", func(mine, theirs Sample) float64 { return mine.IOPS / theirs.IOPS }}
	perCPURatio = speedFigure{"IOPS per CPU second", func(mine, theirs Sample) float64 { return theirs.CPU / mine.CPU }}
	addedMedian = speedFigure{"added latency", func(mine, theirs Sample) float64 { return mine.P50 - theirs.P50 }}
	coresUsed   = speedFigure{"cores", func(mine, _ Sample) float64 { return mine.CPU * mine.IOPS / 1e5 }}
	diskFlushes = speedFigure{"flushes per command", func(mine, _ Sample) float64 { return mine.Flushes }}
	cpuRatio    = speedFigure{"CPU per command", func(mine, theirs Sample) float64 { return mine.CPU / theirs.CPU }}
	bytesRatio  = speedFigure{"bytes read", func(mine, theirs Sample) float64 {
		return mine.BytesRead / theirs.BytesRead
	}}
)

// SpeedBar is a row's goal on one kind of disk.
type SpeedBar struct {
	figure speedFigure
	// With a peer, limit is the least ratio to it, unless atMost is set. Without one, it is the most that the
	// figure may be.
	peer   string
	limit  float64
	atMost bool
	slow   bool // it applies to the slow disk instead of the local one
}

func rateBar(peer string, least float64) SpeedBar {
	return SpeedBar{figure: iopsRatio, peer: peer, limit: least}
}

// peerFamily returns the name under which the variants of a peer compete: "spdk" for "spdk-aio".
func peerFamily(name string) string {
	if strings.HasPrefix(name, spdk+"-") {
		return spdk
	}
	return name
}

// sideRuns holds the runs of one side of a row, by round.
type sideRuns struct {
	name string
	runs []Sample
}

// rowResult holds the runs of a row's sides. The first side is lunard's.
type rowResult []sideRuns

// paired returns the median of a figure over the rounds. It pairs the runs of each round, so that a change in the
// machine's speed between rounds does not affect it.
func (r rowResult) paired(figure speedFigure, peer sideRuns) float64 {
	values := make([]float64, len(peer.runs))
	for round, theirs := range peer.runs {
		values[round] = figure.of(r[0].runs[round], theirs)
	}
	return median(values)
}

// strongest returns the variant of a peer to which lunard has the lowest ratio, or false if the peer has not run.
func (r rowResult) strongest(figure speedFigure, family string) (best sideRuns, found bool) {
	for _, side := range r[1:] {
		if peerFamily(side.name) == family && (!found || r.paired(figure, side) < r.paired(figure, best)) {
			best, found = side, true
		}
	}
	return best, found
}

// The outcomes of a goal.
const (
	barMet       = "met"
	barMissed    = "MISSED"
	barUnchecked = "not checked"
)

// barVerdict is a goal with its outcome, as the report prints it.
type barVerdict struct{ row, figure, value, goal, outcome string }

func (b SpeedBar) judge(row string, r rowResult) barVerdict {
	v := barVerdict{row: row, figure: b.figure.name, outcome: barMissed}
	atMost := b.atMost || b.peer == ""
	v.goal = fmt.Sprint("at least ", b.limit)
	if atMost {
		v.goal = fmt.Sprint("at most ", b.limit)
	}
	peer := r[0]
	if b.peer != "" {
		var found bool
		if peer, found = r.strongest(b.figure, b.peer); !found {
			v.figure, v.value, v.outcome = v.figure+" ÷ "+b.peer, noFigure, barUnchecked
			return v
		}
		v.figure += " ÷ " + peer.name
	}
	value := r.paired(b.figure, peer)
	v.value = formatRatio(value)
	if atMost && value <= b.limit || !atMost && value >= b.limit {
		v.outcome = barMet
	}
	return v
}

func anyMissed(verdicts []barVerdict) bool {
	return slices.ContainsFunc(verdicts, func(v barVerdict) bool { return v.outcome == barMissed })
}
