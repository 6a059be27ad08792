package display

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

// clearScreen moves the cursor to the top left and clears the screen.
const clearScreen = "\x1b[H\x1b[2J"

// Heartbeats prints the table of `lunarctl trace heartbeat`.
func (screen Screen) Heartbeats(h *api.Heartbeats) error {
	if terminal.Is(screen.Out) {
		_, _ = fmt.Fprint(screen.Out, clearScreen)
	}
	if h.Method == "" {
		return api.Errorf(api.Unavailable, "node %s sends no heartbeats", h.Node).
			WithHint("the node is not in a cluster, or heartbeats failed to start: see `lunarctl cluster status` " +
				"and its journal")
	}
	method := h.Method
	if h.Fallback != "" {
		method += ": " + h.Fallback
	}
	_, err := Fprintf(screen.Out, "%s  %s  every %v, lost after %v  stamped by the %s\n",
		TimeCell(h.Time), h.Node, h.Interval,
		h.Threshold, method)
	if err != nil {
		return err
	}
	const header = "PEER NETWORK FAMILY STATE ROUTE LAST DAEMON BEATS GAPS JITTER RTT-P50 RTT-P99 RTT-HISTOGRAM"
	return printRows(screen, h.Paths, header, heartbeatRow)
}

func heartbeatRow(p *api.HeartbeatPath) []string {
	state := p.State
	if p.Down != "" {
		state += " (" + p.Down + ")"
	}
	if p.DroppedSize > 0 {
		state += fmt.Sprintf(" (drops %d bytes)", p.DroppedSize)
	}
	return []string{
		p.Peer, p.Network, p.Family, state, YesOrEmpty(p.Route), DurationCell(p.Last), DurationCell(p.Daemon),
		strconv.FormatUint(p.Beats, 10),
		strconv.FormatUint(p.Gaps, 10), DurationCell(p.Jitter), upperBoundCell(p.Quantile(0.5)), upperBoundCell(p.Quantile(0.99)),
		rttHistogram(&p.RTT),
	}
}

func upperBoundCell(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return "<" + DurationCell(d)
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
