package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/test/load"
)

// probePause separates the cycles of a prober, so that the probers leave the processors to the work.
const probePause = 40 * time.Millisecond

// timedStep is a command or an I/O whose duration is measured.
type timedStep struct {
	name string
	do   func(context.Context) error
}

// probeCycle is a series of steps that can be repeated. The names of all cycles' steps differ.
type probeCycle []timedStep

// longestTimes holds each step's longest duration, by its name.
type longestTimes map[string]time.Duration

// worstDelay returns the step whose time exceeds that in alone by most.
func (beside longestTimes) worstDelay(alone longestTimes) (step string, delay time.Duration) {
	for name, d := range beside {
		if step == "" || d-alone[name] > delay {
			step, delay = name, d-alone[name]
		}
	}
	return step, delay
}

// The steps of blockProbes.
const (
	readProbe  = "read"
	writeProbe = "write"
)

// blockProbes reads and writes random blocks.
func blockProbes(s *load.Session, size int64) probeCycle {
	random := rand.New(rand.NewPCG(2, 0))
	offset := func() int64 { return random.Int64N(size/smallBlock) * smallBlock }
	return probeCycle{
		{readProbe, func(context.Context) error { return readBlock(s, offset()) }},
		{writeProbe, func(context.Context) error { return writeBlock(s, offset()) }},
	}
}

// probeDuring repeats the cycles side by side while work runs, and for linger after it. Each runs at
// least once and always to its end.
func probeDuring(
	ctx context.Context, cycles []probeCycle, linger time.Duration, work func(context.Context) error,
) (took time.Duration, longest longestTimes, err error) {
	var done atomic.Bool
	var worker sync.WaitGroup
	var errWork error
	worker.Go(func() {
		took, errWork = timed(func() error { return work(ctx) })
		time.Sleep(linger)
		done.Store(true)
	})
	times := make([]longestTimes, len(cycles))
	err = sideBySide(len(cycles), func(i int) (err error) {
		times[i], err = cycles[i].repeat(ctx, &done)
		return err
	})
	worker.Wait()
	longest = longestTimes{}
	for _, t := range times {
		maps.Copy(longest, t)
	}
	return took, longest, errors.Join(errWork, err)
}

func (c probeCycle) repeat(ctx context.Context, done *atomic.Bool) (longestTimes, error) {
	longest := longestTimes{}
	for {
		for _, step := range c {
			took, err := timed(func() error { return step.do(ctx) })
			if err != nil {
				return nil, fmt.Errorf("%s: %w", step.name, err)
			}
			longest[step.name] = max(longest[step.name], took)
		}
		if done.Load() {
			return longest, nil
		}
		time.Sleep(probePause)
	}
}

// errorOf drops a call's result.
func errorOf[T any](_ T, err error) error { return err }
