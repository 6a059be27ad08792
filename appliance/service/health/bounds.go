package health

import (
	"context"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

const (
	// boundMemory is how long a bound stays a problem after its last hit.
	boundMemory = 10 * time.Minute
	// boundInterval is how often the counters are read while nobody asks for the status.
	boundInterval = 10 * time.Second
)

// Bound is a limit at which a node refuses, delays or drops work without an error that an administrator would see.
type Bound struct {
	ID     string // the end of the problem's key
	What   string // completes "node N has reached its limit of"
	Remedy string
	// Hits returns a counter, and must not block. The counter may start again at 0 when its owner is replaced.
	Hits func() uint64
}

// BoundMonitor reports the bounds that this node has hit recently.
type BoundMonitor struct {
	node string

	mu     sync.Mutex // guards the elements of bounds
	bounds []watchedBound
}

type watchedBound struct {
	Bound
	count   uint64
	lastHit time.Time
}

// NewBoundMonitor returns a monitor. It reads no counter yet.
func NewBoundMonitor(node string, bounds []Bound) *BoundMonitor {
	m := &BoundMonitor{node: node}
	for _, b := range bounds {
		m.bounds = append(m.bounds, watchedBound{Bound: b})
	}
	return m
}

// Run reads the counters until ctx ends, so that a later status does not mistake an old hit for a new hit.
func (m *BoundMonitor) Run(ctx context.Context) {
	for clock.Sleep(ctx, boundInterval) == nil {
		m.Problems()
	}
}

// Problems is a NodeSource.
func (m *BoundMonitor) Problems() (problems []api.Problem) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i := range m.bounds {
		b := &m.bounds[i]
		count := b.Hits()
		if count != b.count && count != 0 {
			b.lastHit = time.Now()
		}
		b.count = count
		if time.Since(b.lastHit) >= boundMemory {
			continue
		}
		p := problemkind.LimitReached.Newf(problemkind.Subject{Name: m.node, ID: b.ID},
			"node %s has reached its limit of %s", m.node, b.What)
		p.Advice = b.Remedy
		problems = append(problems, p)
	}
	return problems
}
