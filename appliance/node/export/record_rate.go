package export

import (
	"sync"
	"time"

	"lunar/internal/pace"
)

const (
	// recordRate is the bytes of records of one kind that all nodes together write in a second. It lets the compaction
	// of the database keep up. If the compaction falls behind, store.BackpressureKey stops the writes.
	recordRate = 4 << 20
	// minRecordRate is the least share of a node. It completes a target reset in time.
	minRecordRate = 256 << 10
	// maxRecordDebt is how far a node may be ahead of its rate before it refuses commands.
	maxRecordDebt = 2 * time.Second
)

// recordPacer holds writes to this node's share of recordRate, by delaying the response to a record that is stored.
// A wait before the write would let a host that changes its registration in a loop win every compare-and-swap, and so
// keep itself from being preempted.
type recordPacer struct {
	mu   sync.Mutex
	paid time.Time // when all records so far are within the rate
}

func (p *recordPacer) overdrawn() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.paid) > maxRecordDebt
}

// charge counts a stored record, and returns when its response is due.
func (p *recordPacer) charge(record []byte, nodes int) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if oldest := time.Now().Add(-pace.Slack); p.paid.Before(oldest) {
		p.paid = oldest
	}
	rate := max(recordRate/nodes, minRecordRate)
	p.paid = p.paid.Add(time.Duration(len(record)) * time.Second / time.Duration(rate))
	return p.paid
}
