package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
)

// targetComparison measures loads on running targets whose LUNs are filled.
type targetComparison struct {
	benchOptions
	client, batch string // the programs
	started       []Target
	order         []Workload
}

// fio and the peers without a bar take part in one of sparePeriod rounds, which keeps a whole run short.
const sparePeriod = 5

var sparePeers = []string{tgtdAIO, "tgtd-rdwr", "gotgt"}

// run runs each workload on the targets in turn, so that noise affects all of them alike.
func (c *targetComparison) run(ctx context.Context) (MedianTable, error) {
	samples := SampleSet{}
	for round := range c.rounds {
		limits := map[Workload]Sample{}
		for i, load := range c.order {
			fmt.Fprintf(os.Stderr, "round %d of %d, load %d of %d: %s\n", round+1, c.rounds, i+1, len(c.order), load)
			runs, err := c.measureTargets(ctx, round, load)
			if err != nil {
				return nil, err
			}
			if round%sparePeriod == 0 {
				if runs[fioPlain], err = c.limit(ctx, load, limits); err != nil {
					return nil, fmt.Errorf("fio, %s: %w", load, err)
				}
			}
			samples.addRound(load, runs)
		}
	}
	return samples.medians(), printHugePages(os.Stdout, c.started)
}

// measureTargets returns one round's runs by target. Every second round reverses the order of the targets.
func (c *targetComparison) measureTargets(ctx context.Context, round int, load Workload) (map[string]Sample, error) {
	client := c.client
	if load.Batched {
		client = c.batch
	}
	targets := slices.Clone(c.started)
	if round%2 == 1 {
		slices.Reverse(targets)
	}
	runs := map[string]Sample{}
	for _, t := range targets {
		if round%sparePeriod != 0 && slices.Contains(sparePeers, t.Name) {
			continue
		}
		s, err := t.measure(ctx, client, load, c.seconds)
		if err != nil {
			return nil, fmt.Errorf("%s, %s: %w", t.Name, load, err)
		}
		runs[t.Name] = s
	}
	return runs, nil
}

// limit returns fio's figures on the file of lunard, or without lunard on that of the first target.
// A load and its batched twin share one run, which known keeps.
func (c *targetComparison) limit(ctx context.Context, load Workload, known map[Workload]Sample) (Sample, error) {
	load.Batched = false
	if s, ok := known[load]; ok {
		return s, nil
	}
	owner := c.started[max(slices.Index(c.targets, lunardName), 0)]
	s, err := (&fioImage{path: owner.File, size: imageSize}).run(ctx, load, c.seconds)
	known[load] = s
	return s, err
}

// check lets each target prove, for each shape of load, that it stores and returns the right data.
func (c *targetComparison) check(ctx context.Context) error {
	checked := map[Workload]bool{}
	for _, load := range c.order {
		if load.Write, load.Batched = false, false; checked[load] {
			continue
		}
		checked[load] = true
		for _, t := range c.started {
			if t.Name == floorPrefix+"null" { // it has no disk
				continue
			}
			err := t.awake(func() error { return checkData(ctx, c.batch, t.Export.URLs[0], t.File, load) })
			if err != nil {
				shape := strings.Replace(load.String(), " read", "", 1)
				return fmt.Errorf("%s, check with %s: %w", t.Name, shape, err)
			}
		}
	}
	return nil
}
