package main

import (
	"fmt"
	"io"
	"math"
	"strconv"
	"text/tabwriter"
)

// figureBar bounds a figure. The zero value is for one that is only told.
type figureBar struct {
	limit float64
	least bool // limit is the least value, not the greatest
}

func atMost(limit float64) figureBar  { return figureBar{limit: limit} }
func atLeast(limit float64) figureBar { return figureBar{limit: limit, least: true} }

var noBar figureBar

// verdict returns "met", "missed", or "" if there is no bar. A ratio to nothing meets none.
func (b figureBar) verdict(value float64) string {
	switch {
	case b == noBar:
		return ""
	case math.IsInf(value, 0):
		return "missed"
	case b.least && value >= b.limit, !b.least && value <= b.limit:
		return "met"
	}
	return "missed"
}

func (b figureBar) String() string {
	switch {
	case b == noBar:
		return ""
	case b.least:
		return fmt.Sprint("≥ ", b.limit)
	}
	return fmt.Sprint("≤ ", b.limit)
}

type figureRow struct {
	measure string
	value   float64
	bar     figureBar
	origin  string // the measurements behind the value
}

// figureTable holds the results of a part of the aging suite.
type figureTable []figureRow

func (t *figureTable) add(measure string, value float64, bar figureBar, origin string, args ...any) {
	*t = append(*t, figureRow{measure, value, bar, fmt.Sprintf(origin, args...)})
}

// print returns the number of missed bars.
func (t *figureTable) print(w io.Writer) (missed int) {
	out := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(out, "measure\tfigure\tbar\tresult\tfrom")
	for _, row := range *t {
		result, digits := row.bar.verdict(row.value), 2
		if result == "missed" {
			missed++
		}
		if math.Abs(row.value) >= 100 {
			digits = 0
		}
		fmt.Fprintf(out, "%s\t%s\t%s\t%s\t%s\n",
			row.measure, strconv.FormatFloat(row.value, 'f', digits, 64), row.bar, result, row.origin)
	}
	_ = out.Flush()
	return missed
}

// perGiB scales a count to an image of 1 GiB.
func perGiB(count int, size int64) float64 { return float64(count) * (1 << 30) / float64(size) }
