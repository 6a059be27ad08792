package readcache

import (
	"math/rand/v2"
	"sync/atomic"
)

// A read is cached at its second miss, and only if less than the cache's size was missed in between. A scan of any
// length therefore copies nothing and evicts nothing, even if it is repeated.

const (
	// recordsPerSlot sizes the history so that few records are overwritten while they are recent.
	recordsPerSlot = 4
	// ticksPerCache is how often the history's clock advances while as many blocks are missed as the cache holds.
	ticksPerCache = 64
)

// missHistory remembers recent misses by their first block. Races between lanes only lose a record.
type missHistory struct {
	records []atomic.Uint32 // a fingerprint in the upper half, and the time of the miss in the lower half
	slots   int
	clock   atomic.Uint32
}

func (h *missHistory) init(slots int) {
	h.slots = slots
	h.records = make([]atomic.Uint32, slots*recordsPerSlot)
}

// Admit records that a read of n bytes from k has missed, and reports whether its result should be cached.
func (s *Store) Admit(k Key, n int) bool {
	s.slots.growIfLow()
	h := &s.misses
	hash := mix(uint64(k.Space), uint64(k.Off))
	record, fingerprint := &h.records[uint32(hash>>32)%uint32(len(h.records))], uint16(hash)|1
	now := uint16(h.advance(n / BlockSize))
	if last := record.Load(); uint16(last>>16) == fingerprint && now-uint16(last) <= ticksPerCache {
		record.Store(0)
		return true
	}
	record.Store(uint32(fingerprint)<<16 | uint32(now))
	return false
}

// advance counts missed blocks, and returns the time before them. It rounds at random, so that lanes seldom write to
// the clock that they share.
func (h *missHistory) advance(blocks int) uint32 {
	ticks := uint32((blocks*ticksPerCache + rand.IntN(h.slots)) / h.slots) //nolint:gosec // only a statistic
	if ticks == 0 {
		return h.clock.Load()
	}
	return h.clock.Add(ticks) - ticks
}
