package readcache

import (
	"math/rand/v2"
	"sync/atomic"
)

// A read is cached at its second miss, and only if less than the cache's size was missed in between. A scan of any
// length therefore copies nothing and evicts nothing, even if it is repeated.

// ticksPerCache is how often the missClock advances while as many blocks are missed as the cache holds.
const ticksPerCache = 64

// A record has the time of its miss in its lowest timeBits, and a fingerprint in the others.
const (
	timeBits = 12
	timeMask = 1<<timeBits - 1
)

// missRecords remembers recent misses by their first block, in that block's set. Races between lanes only lose a
// record.
type missRecords [ways]atomic.Uint32

// missClock measures time in missed blocks.
type missClock struct {
	blocksPerTick uint32
	ticks         atomic.Uint32
}

// Admit records that a read of n bytes from k has missed, and reports whether its result should be cached.
func (s *Store) Admit(k Key, n int) bool {
	s.slots.growIfLow()
	set, tag := s.locate(k)
	records, fingerprint := &s.index[set].misses, tag>>1<<timeBits
	random := rand.Uint64() //nolint:gosec // only a statistic
	now := s.clock.advance(uint32(n/BlockSize), uint32(random>>32))
	victim := random % ways // not the oldest: a loop over slightly too many blocks would then never be admitted
	for i := range records {
		switch record := records[i].Load(); {
		case record == 0 || (now-record)&timeMask > ticksPerCache:
			victim = uint64(i)
		case record&^timeMask == fingerprint:
			records[i].Store(0)
			return true
		}
	}
	records[victim].Store(fingerprint | now&timeMask)
	return false
}

// advance counts missed blocks, and returns the time before them. It rounds by a random number, so that lanes seldom
// write to the clock that they share.
func (c *missClock) advance(blocks, random uint32) uint32 {
	blocks += uint32(uint64(random) * uint64(c.blocksPerTick) >> 32)
	if blocks < c.blocksPerTick {
		return c.ticks.Load()
	}
	ticks := blocks / c.blocksPerTick
	return c.ticks.Add(ticks) - ticks
}
