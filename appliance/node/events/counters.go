package events

import (
	"maps"
	"sync"
	"time"
)

// Counters count what happened on this node since its start.
type Counters struct {
	mu          sync.Mutex // guards what follows
	events      map[string]uint64
	fencings    map[string]uint64 // by outcome
	fencingTime time.Duration     // total of the proven fencings
}

// CountEvent counts one event of a kind.
func (c *Counters) CountEvent(kind string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.events == nil {
		c.events = map[string]uint64{}
	}
	c.events[kind]++
}

// CountFencing counts one fencing: as proven if err is nil, else as failed.
func (c *Counters) CountFencing(took time.Duration, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fencings == nil {
		c.fencings = map[string]uint64{}
	}
	if err != nil {
		c.fencings["failed"]++
		return
	}
	c.fencings["proven"]++
	c.fencingTime += took
}

// Totals returns the events by kind, the fencings by outcome, and the time that the proven ones
// took.
func (c *Counters) Totals() (byKind, fencings map[string]uint64, fencingSeconds float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.events), maps.Clone(c.fencings), c.fencingTime.Seconds()
}
