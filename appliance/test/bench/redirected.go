package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"text/tabwriter"

	"lunar/appliance/test/lab"
)

// redirectedBar returns the least IOPS through the other node, as a share of the IOPS through the coordinator.
func redirectedBar(l Workload) SpeedBar {
	switch {
	case l.Depth == 32:
		return SpeedBar{IOPS: 0.65}
	case l.Depth == 16 && !l.Write:
		return SpeedBar{IOPS: 0.5}
	}
	return SpeedBar{}
}

// measureRedirected compares two nodes in network namespaces, which take turns. They share a kernel, so the node
// without the mount redirects all its I/O.
func measureRedirected(ctx context.Context, o benchOptions, l *lab.Lab, client string) error {
	c, err := l.Cluster(ctx, lab.ClusterConfig{Nodes: 2, Size: o.size + 1<<30, Disk: true, Lease: "30s", Profile: "default"})
	if err != nil {
		return err
	}
	if err := c.Serve(ctx, o.size); err != nil {
		return err
	}
	coordinator, err := c.Coordinator(ctx)
	if err != nil {
		return err
	}
	names := []string{coordinatorNode, otherNode}
	exports := []*lab.Export{coordinator.Export(lab.ClusterTarget, 0), c.Others(coordinator)[0].Export(lab.ClusterTarget, 0)}
	if _, err := measure(ctx, client, exports[0], wholeLUN, 0); err != nil {
		return err
	}
	order := slices.DeleteFunc(loads([]int{1}), func(l Workload) bool { return l.Batched || !o.only.MatchString(l.String()) })
	samples := SampleSet{}
	for round := range o.rounds {
		fmt.Fprintf(os.Stderr, "round %d of %d\n", round+1, o.rounds)
		for _, load := range order {
			for _, i := range []int{round % 2, 1 - round%2} {
				s, err := measure(ctx, client, exports[i], load, o.seconds)
				if err != nil {
					return fmt.Errorf("%s through the %s: %w", load, names[i], err)
				}
				samples.add(load, names[i], s)
			}
		}
	}
	if err := checkAllRedirected(ctx, c.Others(coordinator)[0]); err != nil {
		return err
	}
	results := samples.medians()
	results.print(os.Stdout, order, names)
	return printRedirected(os.Stdout, order, results)
}

func checkAllRedirected(ctx context.Context, n *lab.ClusterNode) error {
	counters, err := n.IOCounters(ctx)
	if err == nil && counters.DirectReads+counters.DirectWrites > 0 {
		return fmt.Errorf("node %s has not redirected all its I/O: %+v", n.Name, counters)
	}
	return err
}

// printRedirected returns an error if a bar is missed.
func printRedirected(w io.Writer, order []Workload, results MedianTable) (err error) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "\nredirected IOPS ÷ coordinator\tratio\tbar\tresult\t")
	for _, load := range order {
		got, want := ratio(results[load][otherNode], results[load][coordinatorNode]), redirectedBar(load)
		if got.IOPS < want.IOPS {
			err = errors.Join(err, fmt.Errorf("%s: the bar is missed", load))
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t\n", load, formatRatio(got.IOPS), formatRatio(want.IOPS), want.verdict(got))
	}
	return errors.Join(err, t.Flush())
}
