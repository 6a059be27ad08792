package readcache

import (
	"log/slog"
	"math/bits"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"

	"lunar/internal/hugepages"
)

// BlockSize is the unit of caching, in bytes.
const BlockSize = 4096

// ways is the number of entries in a set. A key can be stored only in its own set.
const ways = 16

// runSize is the number of consecutive bytes whose blocks have consecutive sets, so that a long request finds them
// in the processor's cache.
const runSize = 64 * BlockSize

// Space separates the keys of different images and volumes. A Store never reuses one.
type Space uint64

// Key names a byte in a Space.
type Key struct {
	Space Space
	Off   int64
}

// Store is a set-associative cache of blocks, with CLOCK eviction in each set. It is safe for concurrent use.
type Store struct {
	index  []setIndex // by set
	sets   []entrySet
	slots  slotMemory
	clock  missClock
	scopes scopeTable
	spaces atomic.Uint64 // the last Space
}

// setIndex is all that a miss touches. It fills two adjacent lines of the processor's cache, which are fetched together.
type setIndex struct {
	tags   setTags
	misses missRecords
}

// setTags has a hash of each key in a set, or 0 for an empty way. Changes need the set's lock.
type setTags [ways]atomic.Uint32

// entrySet holds the entries of one set. It has no pointers, so the garbage collector does not scan it.
type entrySet struct {
	mu         sync.Mutex // guards the fields below, and the entries' slots
	referenced uint16     // a bit for each way that was hit since the hand has passed it
	hand       uint8
	filled     uint8 // the number of ways that have a slot, which they keep
	entries    [ways]cacheEntry
}

type cacheEntry struct {
	key        Key
	generation Space  // of the owner; the entry is dead unless the owner still has it
	owner      uint32 // index in the scopeTable
	slot       uint32
}

// New returns a Store for at most limit bytes of blocks, or nil if that is too little for any. A nil Store caches
// nothing. Memory for blocks is taken as it is needed; the index takes another 1.1% of limit.
func New(limit int64, log *slog.Logger) *Store {
	sets := int(min(limit/BlockSize, maxSlots) / ways)
	if sets <= 0 {
		return nil
	}
	s := &Store{sets: make([]entrySet, sets)}
	s.allocateIndex(sets)
	s.slots.init(sets*ways, log)
	s.clock.blocksPerTick = uint32(max(1, sets*ways/ticksPerCache))
	return s
}

// minHugeIndex is the size in bytes from which the index is put in huge pages. Each miss would otherwise miss the TLB.
const minHugeIndex = 256 << 10

func (s *Store) allocateIndex(sets int) {
	if size := sets * int(unsafe.Sizeof(setIndex{})); size >= minHugeIndex {
		if memory, unmap, err := hugepages.Map((size + hugepages.Size - 1) / hugepages.Size * hugepages.Size); err == nil {
			s.index = unsafe.Slice((*setIndex)(unsafe.Pointer(&memory[0])), sets)
			runtime.AddCleanup(s, func(unmap func()) { unmap() }, unmap) // Scopes may use it after Close
			return
		}
	}
	s.index = make([]setIndex, sets)
}

// Close frees the memory for blocks. No other call may run during it or follow it, except those of Usage and of Scopes
// that neither read nor fill.
func (s *Store) Close() {
	if s != nil {
		s.slots.close()
	}
}

// Usage returns the bytes that the Store has taken for blocks, and their limit.
func (s *Store) Usage() (taken, limit int64) {
	if s == nil {
		return 0, 0
	}
	return int64(s.slots.ready.Load()) * BlockSize, int64(s.slots.limit) * BlockSize
}

// NewSpace returns a Space for keys that several Scopes share.
func (s *Store) NewSpace() Space {
	if s == nil {
		return 0
	}
	return Space(s.spaces.Add(1))
}

// mix hashes two numbers.
func mix(a, b uint64) uint64 {
	hi, lo := bits.Mul64(a^0x9e3779b97f4a7c15, b^0xd1b54a32d192ed03)
	hi, lo = bits.Mul64(hi^lo, 0x94d049bb133111eb)
	return hi ^ lo
}

// locate returns the set and the tag of the block that begins at k.
func (s *Store) locate(k Key) (set int, tag uint32) {
	hash, inRun := mix(uint64(k.Space), uint64(k.Off/runSize)), uint32(k.Off%runSize/BlockSize)
	return int((uint32(hash>>33) + inRun) % uint32(len(s.sets))), (uint32(hash) + 2*inRun) | 1
}

func (t *setTags) has(tag uint32) bool {
	for way := range t {
		if t[way].Load() == tag {
			return true
		}
	}
	return false
}

// find returns the way of the live entry for k, or -1. The caller holds the set's lock.
func (s *Store) find(set int, tag uint32, k Key) int {
	for way := range ways {
		if e := &s.sets[set].entries[way]; s.index[set].tags[way].Load() == tag && e.key == k && s.scopes.owns(e) {
			return way
		}
	}
	return -1
}

// Read fills p with the bytes from k on, and reports whether all were cached. Otherwise p has undefined content.
func (s *Store) Read(k Key, p []byte) bool {
	for len(p) > 0 {
		skip := k.Off % BlockSize
		n := s.readBlock(Key{k.Space, k.Off - skip}, skip, p)
		if n == 0 {
			return false
		}
		p = p[n:]
		k.Off += int64(n)
	}
	return true
}

// readBlock copies the block at k, without its first skip bytes, and returns the number of bytes copied.
func (s *Store) readBlock(k Key, skip int64, p []byte) int {
	set, tag := s.locate(k)
	if !s.index[set].tags.has(tag) {
		return 0
	}
	es := &s.sets[set]
	es.mu.Lock()
	defer es.mu.Unlock()
	way := s.find(set, tag, k)
	if way < 0 {
		return 0
	}
	es.referenced |= 1 << way
	return copy(p, s.slots.block(es.entries[way].slot)[skip:])
}

// insert stores one block, unless it is cached already or t is void.
//
// A change first voids the tickets, and then looks for the block's tag without the lock. This function does the
// opposite: it first publishes the tag, and then checks the ticket. At least one of the two sees the other.
func (s *Store) insert(t *Ticket, k Key, block []byte) {
	set, tag := s.locate(k)
	es := &s.sets[set]
	es.mu.Lock()
	defer es.mu.Unlock()
	if s.find(set, tag, k) >= 0 {
		return
	}
	way := s.vacantWay(set)
	if way < 0 {
		return
	}
	e := &es.entries[way]
	*e = cacheEntry{key: k, generation: t.generation, owner: t.scope.index, slot: e.slot}
	es.referenced &^= 1 << way
	copy(s.slots.block(e.slot), block)
	s.index[set].tags[way].Store(tag)
	if !t.isValid() {
		s.index[set].tags[way].Store(0)
	}
}

// vacantWay returns a way for a new entry, or -1. It evicts a live entry only from a set that is full, or if the
// memory cannot grow. The caller holds the set's lock.
func (s *Store) vacantWay(set int) int {
	es := &s.sets[set]
	for way := range int(es.filled) {
		if s.index[set].tags[way].Load() == 0 || !s.scopes.owns(&es.entries[way]) {
			return way
		}
	}
	if es.filled < ways {
		if slot, ok := s.slots.take(); ok {
			es.entries[es.filled].slot = slot
			es.filled++
			return int(es.filled) - 1
		}
		if es.filled == 0 || !s.slots.failed.Load() {
			return -1
		}
	}
	for {
		way := es.hand
		es.hand = (way + 1) % es.filled
		if es.referenced&(1<<way) == 0 {
			return int(way)
		}
		es.referenced &^= 1 << way
	}
}

// remove removes the block at k, if the Scope with that index owns it.
func (s *Store) remove(owner uint32, k Key) {
	set, tag := s.locate(k)
	if !s.index[set].tags.has(tag) {
		return
	}
	es := &s.sets[set]
	es.mu.Lock()
	defer es.mu.Unlock()
	if way := s.find(set, tag, k); way >= 0 && es.entries[way].owner == owner {
		s.index[set].tags[way].Store(0)
	}
}
