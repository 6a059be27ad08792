package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
	"lunar/internal/clock"
)

// progressInterval is the time between updates of the progress line.
const progressInterval = 300 * time.Millisecond

// withProgress runs call. On a terminal it shows the progress of the node's job on object.
func (c *cli) withProgress(ctx context.Context, object string, call func() error) error {
	if !terminal.Is(c.err) {
		return call()
	}
	ctx, cancel := context.WithCancel(ctx)
	var shown sync.WaitGroup
	shown.Go(func() { c.showJob(ctx, object) })
	defer func() { cancel(); shown.Wait() }()
	return call()
}

const (
	clearLine       = "\r\x1b[K" // moves to the start of the line and clears it
	unknownProgress = "under way"
)

func (c *cli) showJob(ctx context.Context, object string) {
	defer func() { _, _ = fmt.Fprint(c.err, clearLine) }()
	for now := range clock.Ticks(ctx, progressInterval) {
		jobs, _ := c.client.Jobs(ctx) // the main call reports errors
		for i := range jobs {
			if jobs[i].Object == object {
				_, _ = display.Fprintf(c.err, clearLine+"%s", jobLine(&jobs[i], now))
			}
		}
	}
}

// jobLine formats a job's progress.
func jobLine(j *api.Job, now time.Time) string {
	took := now.Sub(j.Since)
	if j.WaitsFor != "" {
		return j.Object + ": waits for " + j.WaitsFor
	}
	if j.Total <= 0 {
		return fmt.Sprintf("%s: %s, %v", j.Object, unknownProgress, took.Round(time.Second))
	}
	text := fmt.Sprintf("%s: %d%% of %s", j.Object, j.Done*100/j.Total, api.RoundSize(j.Total))
	if j.Done == 0 || took < time.Second {
		return text
	}
	rate := float64(j.Done) / took.Seconds()
	left := time.Duration(float64(j.Total-j.Done) / rate * float64(time.Second))
	return fmt.Sprintf("%s, %s/s, %v left", text, api.RoundSize(int64(rate)), left.Round(time.Second))
}
