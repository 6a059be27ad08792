package main

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

const noFigure = "–"

// formatRatio keeps two significant digits of a small ratio.
func formatRatio(value float64) string {
	if value > 0 && value < 0.1 {
		return fmt.Sprintf("%.2g", value)
	}
	return fmt.Sprintf("%.2f", value)
}

// formatKnown formats a figure that is 0 if it was not measured.
func formatKnown(format string, value float64) string {
	if value == 0 {
		return noFigure
	}
	return fmt.Sprintf(format, value)
}

func printCells(w io.Writer, cells ...any) {
	fmt.Fprintln(w, strings.TrimRight(fmt.Sprintf("  %-14s %8s %7s %8s %8s %8s  %-17s %9s %9s", cells...), " "))
}

func printColumns(w io.Writer) {
	printCells(w, "", "IOPS", "MiB/s", "p50 µs", "p99 µs", "CPU µs", "disk r/w/flush", "ratio", "per CPU s")
}

// print shows the medians of each side, and lunard's ratios to it. Only the faster variant of a peer appears.
func (r rowResult) print(w io.Writer, name string, load Workload) {
	fmt.Fprintln(w, name)
	for i, side := range r {
		s, ratio, perCPU, requests := medians(side.runs), "", "", noFigure
		if i > 0 {
			if best, _ := r.strongest(iopsRatio, peerFamily(side.name)); best.name != side.name {
				continue
			}
			ratio = formatRatio(r.paired(iopsRatio, side))
		}
		if i > 0 && s.CPU > 0 {
			perCPU = formatRatio(r.paired(perCPURatio, side))
		}
		if s.Reads+s.Writes+s.Flushes > 0 {
			requests = fmt.Sprintf("%.2f/%.2f/%.2f", s.Reads, s.Writes, s.Flushes)
		}
		printCells(w, side.name, fmt.Sprintf("%.0f", s.IOPS),
			formatKnown("%.0f", s.IOPS*float64(load.Block)/mebibyte), formatKnown("%.0f", s.P50),
			formatKnown("%.0f", s.P99), formatKnown("%.1f", s.CPU*1e6/1e5), requests, ratio, perCPU)
		if s.BytesRead > 0 {
			fmt.Fprintf(w, "  %-14s %.0f MiB were read from the disk.\n", "", s.BytesRead/mebibyte)
		}
	}
	if fio, found := r.strongest(iopsRatio, fioPlain); found && load.Depth*load.Connections == 1 {
		fmt.Fprintf(w, "  %s adds %.0f µs to fio's median latency.\n", r[0].name, r.paired(addedMedian, fio))
	}
}

func printVerdicts(w io.Writer, verdicts []barVerdict) {
	if len(verdicts) == 0 {
		return
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "\nrow\tfigure\tvalue\tgoal\tresult")
	for _, v := range verdicts {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", v.row, v.figure, v.value, v.goal, v.outcome)
	}
	_ = t.Flush()
}
