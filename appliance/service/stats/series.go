package stats

import (
	"maps"
	"slices"
	"time"

	"lunar/appliance/internal/metrics"
	"lunar/datapath/trace"
)

// seriesGrace is how long series stay after a scrape has first missed their LUN or initiator. That scrape still gets
// the final counts, and an initiator that only reconnects keeps its counters.
const seriesGrace = 15 * time.Second

// seriesSet holds the counters of each LUN, or of each initiator.
type seriesSet[K comparable] map[K]*seriesCounts

type seriesCounts struct {
	commands, bytes [trace.NumOps]uint64
	goneSince       time.Time // zero while the LUN or initiator exists
}

func (s seriesSet[K]) add(key K, op int, commands, bytes uint64) {
	c := s[key]
	if c == nil {
		c = &seriesCounts{}
		s[key] = c
	}
	c.commands[op] += commands
	c.bytes[op] += bytes
	c.goneSince = time.Time{}
}

// prune forgets the keys that have been gone for seriesGrace. Beyond metrics.MaxLUNSeries it forgets all keys that are
// gone, and then the last keys in the order of compare.
func (s seriesSet[K]) prune(exists map[K]bool, compare func(a, b K) int, now time.Time) {
	full := len(s) > metrics.MaxLUNSeries
	for key, c := range s {
		switch {
		case exists[key]:
			c.goneSince = time.Time{}
		case !full && c.goneSince.IsZero():
			c.goneSince = now
		case full || now.Sub(c.goneSince) >= seriesGrace:
			delete(s, key)
		}
	}
	if len(s) > metrics.MaxLUNSeries {
		for _, key := range slices.SortedFunc(maps.Keys(s), compare)[metrics.MaxLUNSeries:] {
			delete(s, key)
		}
	}
}

// each calls fn for every key and operation that has had a command.
func (s seriesSet[K]) each(fn func(key K, operation string, commands, bytes uint64)) {
	for key, c := range s {
		for op, commands := range c.commands {
			if commands > 0 {
				fn(key, trace.Op(op).String(), commands, c.bytes[op])
			}
		}
	}
}
