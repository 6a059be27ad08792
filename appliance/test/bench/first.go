package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/test/lab"
)

// firstSeconds is the length of a run, short enough not to use up half an image's blocks.
const firstSeconds = 1

// blockState is a state of an image's blocks, in which 4 KiB random writes are measured.
type blockState struct {
	into string
	// first is set where each write has to allocate.
	first bool
	// prepare takes an image from the previous state to this one. It may be nil.
	prepare func(benchImage, context.Context) error
}

// blockStates lists the states in the order in which an image passes through them.
var blockStates = []blockState{
	{"holes", true, nil},
	{"own blocks", false, benchImage.fill},
	{"shared blocks", true, benchImage.snapshot},
	{"unshared blocks", false, benchImage.fill},
}

// loads returns the workloads that are measured in this state.
func (s blockState) loads() []Workload {
	load := Workload{Write: true, Random: true, Block: 4 << 10, Depth: 1, Connections: 1, Into: s.into}
	deep := load
	deep.Depth = 32
	return []Workload{load, deep}
}

// firstLoads returns the workloads of all states.
func firstLoads() (all []Workload) {
	for _, s := range blockStates {
		all = append(all, s.loads()...)
	}
	return all
}

// benchImage is a sparse image on a file system of its own, written by a client of lunard or by
// fio.
type benchImage interface {
	// fill writes all of it once.
	fill(ctx context.Context) error
	// snapshot lets a second file share all of its blocks.
	snapshot(ctx context.Context) error
	write(ctx context.Context, l Workload, seconds float64) (Sample, error)
}

// firstWriteTarget is a lunard or a fio configuration in the comparison.
type firstWriteTarget struct {
	name string
	benchImage
	// overwrites marks a target that shares another's image and skips allocating writes.
	overwrites bool
}

type firstWriteTargets []firstWriteTarget

// firstWriteBench measures the loads of order on lunards and, by fio, on the file system itself.
type firstWriteBench struct {
	benchOptions
	client  string   // the program
	lunards []string // names of the targets
	order   []Workload
	samples SampleSet
}

func (b *firstWriteBench) run(ctx context.Context) (MedianTable, error) {
	b.samples = SampleSet{}
	rounds := (b.rounds + sparePeriod - 1) / sparePeriod // first writes have no bar
	for round := range rounds {
		fmt.Fprintf(os.Stderr, "round %d of %d of first writes\n", round+1, rounds)
		if err := b.round(ctx); err != nil {
			return nil, err
		}
	}
	return b.samples.medians(), nil
}

// round creates new file systems on loop devices in firstDir, and measures each state once.
func (b *firstWriteBench) round(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp(b.firstDir, "lunar-bench")
	if err != nil {
		return err
	}
	var labs []*lab.Lab
	defer func() {
		for _, l := range labs {
			err = errors.Join(err, l.Close())
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	var all firstWriteTargets
	for i, name := range append([]string{fioDsync}, b.lunards...) {
		_, bin, _ := strings.Cut(name, "=")
		l, err := lab.Open(filepath.Join(dir, strconv.Itoa(i)), cmp.Or(bin, b.bin))
		if err != nil {
			return err
		}
		labs = append(labs, l)
		started, err := startFirstWriteTargets(ctx, l, b.client, name, b.unit)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		all = append(all, started...)
	}
	return b.measureStates(ctx, all)
}

// measureStates takes all images through blockStates.
func (b *firstWriteBench) measureStates(ctx context.Context, all firstWriteTargets) error {
	for _, s := range blockStates {
		if err := all.prepare(ctx, s); err != nil {
			return err
		}
		for _, load := range s.loads() {
			if !slices.Contains(b.order, load) {
				continue
			}
			if err := all.write(ctx, load, s.first, b.samples); err != nil {
				return err
			}
		}
	}
	return nil
}

func (all firstWriteTargets) prepare(ctx context.Context, s blockState) error {
	for _, e := range all {
		if s.prepare == nil || e.overwrites {
			continue
		}
		if err := s.prepare(e.benchImage, ctx); err != nil {
			return fmt.Errorf("%s, before writes into %s: %w", e.name, s.into, err)
		}
	}
	return nil
}

// write runs a workload on each target in turn. first says that the writes allocate.
func (all firstWriteTargets) write(ctx context.Context, load Workload, first bool, samples SampleSet) error {
	for _, e := range all {
		if first && e.overwrites {
			continue
		}
		sample, err := e.write(ctx, load, firstSeconds)
		if err != nil {
			return fmt.Errorf("%s, %s: %w", e.name, load, err)
		}
		samples.add(load, e.name, sample)
	}
	return nil
}
