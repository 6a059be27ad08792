package readcache

import (
	"sync"
	"sync/atomic"

	"lunar/datapath/layout"
)

const (
	// maxScopes bounds the open Scopes of a Store.
	maxScopes = 1 << 16
	// changeCounters is the number of counters over which the regions of all Scopes are spread. A collision only
	// voids a ticket needlessly.
	changeCounters = 1 << 14
	counterRegion  = 1 << 20
	// MaxRemoval is the length from which a change clears its Scope, instead of looking each block up.
	MaxRemoval = 64 << 20
)

// changeCounter counts the changes that have begun in its upper half, and those in progress in its lower half.
type changeCounter struct{ atomic.Uint64 }

const (
	changeBegun = 1<<32 + 1
	changeEnded = ^uint64(0)
)

// scopeTable lets an entry, which has no pointers, find out whether its owner still answers for it.
type scopeTable struct {
	generations [maxScopes]atomic.Uint64 // by index; 0 for a closed Scope
	changes     [changeCounters]changeCounter

	mu   sync.Mutex // guards the fields below, and orders the changes of generations
	free []uint32
	used uint32 // indexes that have ever been used
}

func (t *scopeTable) owns(e *cacheEntry) bool {
	return Space(t.generations[e.owner].Load()) == e.generation
}

// Scope owns the entries that were filled from one open image, and tracks the changes of that image. Its ranges are
// offsets in the image. It is safe for concurrent use. A nil Scope, like a closed one, caches nothing.
type Scope struct {
	store      *Store
	index      uint32
	generation atomic.Uint64 // 0 once it is closed
	filled     atomic.Bool   // it may own entries
	wide       changeCounter // of the changes that clear it
}

// NewScope returns a Scope, which the caller must close. It returns nil if the Store has too many.
func (s *Store) NewScope() *Scope {
	if s == nil {
		return nil
	}
	t := &s.scopes
	t.mu.Lock()
	defer t.mu.Unlock()
	sc := &Scope{store: s, index: t.used}
	switch last := len(t.free) - 1; {
	case last >= 0:
		sc.index = t.free[last]
		t.free = t.free[:last]
	case t.used < maxScopes:
		t.used++
	default:
		return nil
	}
	sc.setGeneration(s.NewSpace())
	return sc
}

// setGeneration kills the Scope's entries and tickets. The caller holds the table's lock.
func (sc *Scope) setGeneration(g Space) {
	sc.store.scopes.generations[sc.index].Store(uint64(g))
	sc.generation.Store(uint64(g))
}

// Space returns the Space for blocks that only this Scope's image has, with their offsets in the image as keys. It is 0
// if the Scope caches nothing.
func (sc *Scope) Space() Space {
	if sc == nil {
		return 0
	}
	return Space(sc.generation.Load())
}

// Clear removes all of the Scope's entries, and voids its tickets.
func (sc *Scope) Clear() {
	if sc.Space() == 0 {
		return
	}
	sc.store.scopes.mu.Lock()
	defer sc.store.scopes.mu.Unlock()
	if sc.Space() != 0 {
		sc.setGeneration(sc.store.NewSpace())
	}
}

// Close is Clear for good. It may be repeated.
func (sc *Scope) Close() {
	if sc.Space() == 0 {
		return
	}
	t := &sc.store.scopes
	t.mu.Lock()
	defer t.mu.Unlock()
	if sc.Space() != 0 {
		sc.setGeneration(0)
		t.free = append(t.free, sc.index)
	}
}

// counters yields the counters of a range that is shorter than MaxRemoval.
func (sc *Scope) counters(r layout.Range) func(yield func(*changeCounter) bool) {
	return func(yield func(*changeCounter) bool) {
		first := mix(uint64(sc.index), 0)
		for region := r.Off / counterRegion; region*counterRegion < r.End(); region++ {
			if !yield(&sc.store.scopes.changes[(first+uint64(region))%changeCounters]) {
				return
			}
		}
	}
}

// BeginChange removes the blocks of r from the Scope's own Space. Until EndChange, no read of r can fill the cache.
// The change may take effect only after this call has returned.
func (sc *Scope) BeginChange(r layout.Range) {
	if sc == nil {
		return
	}
	if r.Len >= MaxRemoval {
		sc.wide.Add(changeBegun)
		sc.Clear()
		return
	}
	for counter := range sc.counters(r) {
		counter.Add(changeBegun)
	}
	sc.Remove(Key{sc.Space(), r.Off}, r.Len)
}

// EndChange follows each BeginChange, once the change can have no further effect.
func (sc *Scope) EndChange(r layout.Range) {
	if sc == nil {
		return
	}
	if r.Len >= MaxRemoval {
		sc.wide.Add(changeEnded)
		return
	}
	for counter := range sc.counters(r) {
		counter.Add(changeEnded)
	}
}

// Remove removes the Scope's entries for n bytes from k. It is called between BeginChange and EndChange of the range
// from which they were filled.
func (sc *Scope) Remove(k Key, n int64) {
	if sc.Space() == 0 || !sc.filled.Load() {
		return
	}
	for off := k.Off - k.Off%BlockSize; off < k.Off+n; off += BlockSize {
		sc.store.remove(sc.index, Key{k.Space, off})
	}
}

// Ticket is the right to cache the result of one read. It is void once a change of its range has begun.
type Ticket struct {
	scope      *Scope
	span       layout.Range
	generation Space
	changes    uint64 // the sum of the range's counters, which never returns to an earlier value while none is busy
}

// Ticket returns a ticket for a read of r that begins afterwards. There is none while r is being changed.
func (sc *Scope) Ticket(r layout.Range) (t Ticket, ok bool) {
	t = Ticket{scope: sc, span: r, generation: sc.Space()}
	if t.generation == 0 || r.Len >= MaxRemoval {
		return t, false
	}
	t.changes = t.sumChanges()
	return t, uint32(t.changes) == 0
}

func (t *Ticket) sumChanges() uint64 {
	sum := t.scope.wide.Load()
	for counter := range t.scope.counters(t.span) {
		sum += counter.Load()
	}
	return sum
}

func (t *Ticket) isValid() bool {
	return t.scope.Space() == t.generation && t.sumChanges() == t.changes
}

// Fill caches p, which consists of whole blocks of the ticket's range, from k on.
func (t *Ticket) Fill(k Key, p []byte) {
	if !t.scope.filled.Load() {
		t.scope.filled.Store(true)
	}
	for ; len(p) >= BlockSize && t.isValid(); p = p[BlockSize:] {
		t.scope.store.insert(t, k, p[:BlockSize])
		k.Off += BlockSize
	}
}
