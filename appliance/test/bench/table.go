package main

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
)

// MedianTable holds the medians per load and target. Not every target has every load.
type MedianTable map[Workload]map[string]Sample

// report prints the figures and, if lunard is among the targets, its ratios to the others. It
// returns how many bars are missed.
func (r MedianTable) report(w io.Writer, order []Workload, targets []string) (missed int) {
	r.print(w, order, targets)
	if !slices.Contains(targets, lunardName) {
		return 0
	}
	fmt.Fprintln(w)
	return r.printRatios(w, order, without(targets, lunardName))
}

func (r MedianTable) print(w io.Writer, order []Workload, targets []string) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "load\ttarget\tIOPS\t÷ fio\tMiB/s\tp50 µs\tp99 µs\tCPU s/100k\t")
	for _, load := range order {
		for _, name := range targets {
			if s, ok := r[load][name]; ok {
				fmt.Fprintf(t, "%s\t%s\t%.0f\t%s\t%.0f\t%.0f\t%.0f\t%s\t\n", load, name, s.IOPS,
					formatRatio(r.shareOfFio(load, s)), s.IOPS*float64(load.Block)/(1<<20),
					s.P50, s.P99, formatRatio(s.CPU))
			}
		}
	}
	_ = t.Flush()
}

// shareOfFio returns s's IOPS divided by fio's under the same load, or 0 if fio did not run it.
func (r MedianTable) shareOfFio(load Workload, s Sample) float64 {
	limit, ok := r[load][fioPlain]
	if !ok {
		return 0
	}
	if s.PairedRatio != 0 {
		return limit.PairedRatio / s.PairedRatio
	}
	return s.IOPS / limit.IOPS
}

// printRatios compares lunard with each peer and returns the number of missed bars.
func (r MedianTable) printRatios(w io.Writer, order []Workload, peers []string) (missed int) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "lunard ÷ peer\tpeer\tIOPS\tbar\tIOPS per CPU s\tp50\tp99\tresult\t")
	for _, load := range order {
		for _, peer := range peers {
			theirs, ok := r[load][peer]
			if !ok {
				continue
			}
			got, want := ratio(r[load][lunardName], theirs), barBeside(peer)
			result := want.verdict(got)
			if result == "missed" {
				missed++
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t\n", load, peer,
				formatRatio(got.IOPS), formatRatio(want.IOPS), formatRatio(got.PerCPU),
				formatRatio(got.P50), formatRatio(got.P99), result)
		}
	}
	_ = t.Flush()
	return missed
}

// without returns names without name.
func without(names []string, name string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n == name })
}
