package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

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
	// Reads, Writes and Flushes are the requests at the target's disk per command.
	Reads, Writes, Flushes float64 `json:"-"`
	// BytesRead is what a whole run has read from the disk. Only the boot of clones counts it.
	BytesRead float64 `json:"-"`
}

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

// measure runs the client once and charges the target's process, if it has one, with the CPU time that it used.
func measure(ctx context.Context, client string, export *lab.Export, load Workload, seconds float64) (Sample, error) {
	if export.Target == nil {
		return runClient(ctx, client, export.URLs[0], load, seconds)
	}
	before, err := cpuSeconds(export.Target.PID())
	if err != nil {
		return Sample{}, err
	}
	s, err := runClient(ctx, client, export.URLs[0], load, seconds)
	if err != nil {
		return Sample{}, err
	}
	after, err := cpuSeconds(export.Target.PID())
	s.CPU = (after - before) * 1e5 / s.Completed
	return s, err
}

func runClient(ctx context.Context, client, url string, load Workload, seconds float64) (Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(seconds*float64(time.Second))+clientSlack)
	defer cancel()
	output, err := lab.Run(ctx, append([]string{client}, load.arguments(url, seconds)...)...)
	if err != nil {
		return Sample{}, err
	}
	return parseClient(output)
}

func parseClient(output string) (s Sample, err error) {
	if err := json.Unmarshal([]byte(output), &s); err != nil {
		return Sample{}, fmt.Errorf("the client's answer: %w", err)
	}
	return s, nil
}

// cpuSeconds returns the CPU time of all threads of a process. The ticks in /proc are too coarse for short runs.
func cpuSeconds(pid int) (float64, error) {
	const schedulerClock = 2 // the clock's ID is that of clock_getcpuclockid(3)
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t); err != nil {
		return 0, fmt.Errorf("the target is gone: %w", err)
	}
	return time.Duration(t.Nano()).Seconds(), nil
}

// MedianTable holds the medians per load and target.
type MedianTable map[Workload]map[string]Sample

// SampleSet holds each run by its load and target.
type SampleSet map[Workload]map[string][]Sample

func (s SampleSet) add(load Workload, target string, one Sample) {
	if s[load] == nil {
		s[load] = map[string][]Sample{}
	}
	s[load][target] = append(s[load][target], one)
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

		Reads:   of(func(s Sample) float64 { return s.Reads }),
		Writes:  of(func(s Sample) float64 { return s.Writes }),
		Flushes: of(func(s Sample) float64 { return s.Flushes }),

		BytesRead: of(func(s Sample) float64 { return s.BytesRead }),
	}
}

func median(values []float64) float64 {
	slices.Sort(values)
	n := len(values)
	return (values[(n-1)/2] + values[n/2]) / 2
}
