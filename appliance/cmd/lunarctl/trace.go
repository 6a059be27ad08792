package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/cmd/lunarctl/display"
)

// traceCommands implements `lunarctl trace`.
type traceCommands struct{ *cli }

func (c traceCommands) command() *cobra.Command {
	return noun("trace", "Trace live I/O and heartbeats", c.ioCommand(), c.heartbeatCommand())
}

// The bounds of --interval.
const (
	minInterval = 100 * time.Millisecond
	maxInterval = time.Hour
)

func (c traceCommands) heartbeatCommand() *cobra.Command {
	var length, interval time.Duration
	cmd := c.verb("heartbeat [--for D] [--interval D]",
		"Show the node's heartbeats, by peer and network, until interrupted",
		"lunarctl trace heartbeat --for 10s", nil, func(ctx context.Context, _ []string) error {
			if length < 0 || interval < minInterval || interval > maxInterval {
				return usagef("--for must not be negative, and --interval must be from %v to %v",
					minInterval, maxInterval)
			}
			return c.followHeartbeats(ctx, length, interval)
		})
	cmd.Long = "Show the node's heartbeats, by peer and network: the time since the last sign of life, " +
		"missing\nheartbeats, jitter, and round trips with their histogram, from under 1 µs at the left to " +
		"over 1 s at\nthe right. With --json, one line is printed per interval."
	cmd.Flags().DurationVar(&length, "for", 0, "duration, such as 10s; 0s runs until interrupted")
	cmd.Flags().DurationVar(&interval, "interval", time.Second, "how often")
	return cmd
}

// followHeartbeats prints the heartbeats now and at each interval. An interrupt is not an error.
func (c traceCommands) followHeartbeats(ctx context.Context, length, interval time.Duration) error {
	var over <-chan time.Time
	if length > 0 {
		timer := time.NewTimer(length)
		defer timer.Stop()
		over = timer.C
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		h, err := c.client.Heartbeats(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err == nil && c.json {
			err = display.JSON(c.out, h, "")
		} else if err == nil {
			err = c.screen().Heartbeats(&h)
		}
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-over:
			return nil
		case <-tick.C:
		}
	}
}
