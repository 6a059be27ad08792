package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

// traceCommands implements `lunarctl trace`.
type traceCommands struct{ *cli }

func (c traceCommands) command() *cobra.Command {
	return noun("trace", "Look at what happens now", c.ioCommand(), c.heartbeatCommand())
}

// The bounds of --interval.
const (
	minInterval = 100 * time.Millisecond
	maxInterval = time.Hour
)

func (c traceCommands) heartbeatCommand() *cobra.Command {
	var length, interval time.Duration
	cmd := c.verb("heartbeat [--for D] [--interval D]", "Show the node's heartbeats, by peer and network, until interrupted", 0,
		func(ctx context.Context, _ []string) error {
			if length < 0 || interval < minInterval || interval > maxInterval {
				return usagef("--for must not be negative, and --interval be %v to %v", minInterval, maxInterval)
			}
			return c.followHeartbeats(ctx, length, interval)
		})
	cmd.Long = "Show the node's heartbeats, by peer and network: the time since the last sign of life, missing heartbeats, jitter, and\n" +
		"round trips with their histogram, from under 1 µs at the left to over 1 s at the right. With --json a line each time."
	cmd.Flags().DurationVar(&length, "for", 0, "how long, such as 10s; 0s is until interrupted")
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
		if err == nil {
			err = c.showHeartbeats(&h)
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

// clearScreen moves the cursor to the top left and clears the screen.
const clearScreen = "\x1b[H\x1b[2J"

func (c traceCommands) showHeartbeats(h *api.Heartbeats) error {
	if c.json {
		return json.NewEncoder(c.out).Encode(h)
	}
	if terminal.Is(c.out) {
		_, _ = fmt.Fprint(c.out, clearScreen)
	}
	if h.Method == "" {
		return api.Errorf(api.Unavailable, "node %s sends no heartbeats", h.Node).
			WithHint("it is in no cluster, or could not begin: see `lunarctl cluster status` and its journal")
	}
	method := h.Method
	if h.Fallback != "" {
		method += ": " + h.Fallback
	}
	_, err := fmt.Fprintf(c.out, "%s  %s  each %v, lost after %v  stamped by the %s\n", timeCell(h.Time), h.Node, h.Interval,
		h.Threshold, method)
	if err != nil {
		return err
	}
	const header = "PEER NETWORK FAMILY STATE ROUTE LAST DAEMON BEATS GAPS JITTER RTT-P50 RTT-P99 RTT-HISTOGRAM"
	return printList(c.cli, h.Paths, header, heartbeatRow)
}

func heartbeatRow(p *api.HeartbeatPath) []string {
	state := p.State
	if p.Down != "" {
		state += " (" + p.Down + ")"
	}
	return []string{
		p.Peer, p.Network, p.Family, state, yesOrEmpty(p.Route), durationCell(p.Last), durationCell(p.Daemon),
		strconv.FormatUint(p.Beats, 10),
		strconv.FormatUint(p.Gaps, 10), durationCell(p.Jitter), upperBoundCell(p.Quantile(0.5)), upperBoundCell(p.Quantile(0.99)),
		rttHistogram(&p.RTT),
	}
}

// durationCell formats d with three significant digits. It returns "" if d is negative (never).
func durationCell(d time.Duration) string {
	if d < 0 {
		return ""
	}
	unit := time.Duration(1)
	for d/unit >= 1000 {
		unit *= 10
	}
	return d.Round(unit).String()
}

func upperBoundCell(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return "<" + durationCell(d)
}

// The range of round-trip buckets that is drawn. Buckets outside count toward the first or last.
const (
	firstRTTBucket = 9
	lastRTTBucket  = 30
)

// bars are the histogram's glyphs, from empty to the largest count.
var bars = []rune("·▁▂▃▄▅▆▇█")

// rttHistogram draws a bar per bucket. A bucket that is not empty is always visible.
func rttHistogram(rtt *[api.RTTBuckets]uint32) string {
	var classes [lastRTTBucket - firstRTTBucket + 1]uint64
	var peak uint64
	for i, n := range rtt {
		k := min(max(i, firstRTTBucket), lastRTTBucket) - firstRTTBucket
		classes[k] += uint64(n)
		peak = max(peak, classes[k])
	}
	if peak == 0 {
		return ""
	}
	var b strings.Builder
	for _, n := range classes {
		b.WriteRune(bars[(n*uint64(len(bars)-1)+peak-1)/peak])
	}
	return b.String()
}
