package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/test/lab"
)

// Sample is one run of a load, or the medians of several.
type Sample struct {
	IOPS float64 `json:"iops"`
	P50  float64 `json:"p50us"` // microseconds
	P99  float64 `json:"p99us"` // microseconds
	Max  float64 `json:"maxus"` // microseconds, with the warm-up; not in medians
	// Completed counts the warm-up's commands too, which the other figures leave out.
	Completed float64 `json:"completed"`
	// CPU is the target's CPU seconds per 100,000 commands.
	CPU float64 `json:"-"`
	// PairedRatio is lunard's IOPS in the same round divided by IOPS, or 0 if the runs are not paired.
	PairedRatio float64 `json:"-"`
}

// ticksPerSecond is USER_HZ, which Linux fixes for /proc.
const ticksPerSecond = 100

// warmUp returns the time before a run that the client excludes from its figures; see start_clock in client/load.h.
func warmUp(seconds float64) time.Duration {
	if seconds < 0.5 {
		return 100 * time.Millisecond
	}
	return 300 * time.Millisecond
}

// clientSlack is long enough to fill an image in an emulated machine. The client itself notices a
// target that hangs.
const clientSlack = 5 * time.Minute

// measure runs the client once and charges the target with the CPU time that it used meanwhile.
func measure(ctx context.Context, client string, export *lab.Export, load Workload, seconds float64) (Sample, error) {
	limit, cancel := context.WithTimeout(ctx, time.Duration(seconds*float64(time.Second))+clientSlack)
	defer cancel()
	before, err := cpuSeconds(export.Target.PID())
	if err != nil {
		return Sample{}, err
	}
	output, err := lab.Run(limit, append([]string{client}, load.arguments(export.URLs[0], seconds)...)...)
	if err != nil {
		return Sample{}, err
	}
	after, err := cpuSeconds(export.Target.PID())
	if err != nil {
		return Sample{}, err
	}
	s, err := parseClient(output)
	s.CPU = (after - before) * 1e5 / s.Completed
	return s, err
}

func parseClient(output string) (s Sample, err error) {
	if err := json.Unmarshal([]byte(output), &s); err != nil {
		return Sample{}, fmt.Errorf("the client's answer: %w", err)
	}
	return s, nil
}

// cpuSeconds returns the CPU time of all threads of a process.
func cpuSeconds(pid int) (float64, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, fmt.Errorf("the target is gone: %w", err)
	}
	return parseStat(string(stat))
}

// parseStat adds utime and stime, fields 14 and 15 of proc(5); the name in field 2 may hold spaces.
func parseStat(stat string) (float64, error) {
	_, rest, found := strings.Cut(stat[strings.LastIndexByte(stat, ')')+1:], " ")
	fields := strings.Fields(rest)
	if !found || len(fields) < 13 {
		return 0, fmt.Errorf("/proc/PID/stat: %q has too few fields", stat)
	}
	user, err := strconv.ParseUint(fields[11], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("/proc/PID/stat: %w", err)
	}
	system, err := strconv.ParseUint(fields[12], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("/proc/PID/stat: %w", err)
	}
	return float64(user+system) / ticksPerSecond, nil
}

// SampleSet holds each run by its load and target.
type SampleSet map[Workload]map[string][]Sample

func (s SampleSet) add(load Workload, target string, one Sample) {
	if s[load] == nil {
		s[load] = map[string][]Sample{}
	}
	s[load][target] = append(s[load][target], one)
}

// addRound adds the runs of one round, by target. It pairs each run with lunard's, so that a change in the machine's
// speed between rounds does not affect the ratios.
func (s SampleSet) addRound(load Workload, runs map[string]Sample) {
	for name, run := range runs {
		run.PairedRatio = runs[lunardName].IOPS / run.IOPS
		s.add(load, name, run)
	}
}

func (s SampleSet) medians() MedianTable {
	results := MedianTable{}
	for load, byTarget := range s {
		results[load] = map[string]Sample{}
		for name, list := range byTarget {
			results[load][name] = medians(list)
		}
	}
	return results
}

// medians returns the median of each figure, taken independently.
func medians(samples []Sample) Sample {
	of := func(figure func(Sample) float64) float64 {
		values := make([]float64, len(samples))
		for i, s := range samples {
			values[i] = figure(s)
		}
		return median(values)
	}
	return Sample{
		IOPS: of(func(s Sample) float64 { return s.IOPS }),
		P50:  of(func(s Sample) float64 { return s.P50 }),
		P99:  of(func(s Sample) float64 { return s.P99 }),
		CPU:  of(func(s Sample) float64 { return s.CPU }),

		PairedRatio: of(func(s Sample) float64 { return s.PairedRatio }),
	}
}

func median(values []float64) float64 {
	slices.Sort(values)
	n := len(values)
	return (values[(n-1)/2] + values[n/2]) / 2
}
