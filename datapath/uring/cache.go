package uring

import "sync/atomic"

const (
	// A cache keeps, per class, at most maxCached buffers and its ring's even share of the pool. That much does no
	// harm, because an exhausted pool empties the cache.
	maxCached = 256
	// refillBytes is how much an empty cache takes from the pool at once. Neighbouring small buffers then belong to
	// one ring, and so does their CPU cache line in Pool.handedOut.
	refillBytes = 64 << 10
)

// BufferCache is one ring's access to the engine's Pool. It keeps a bounded number of free buffers, so that Get and
// Put usually take no lock. Its methods must be called on the ring's thread. A buffer may be put back to the Pool or
// to any ring's cache, wherever it came from.
//
// An exhausted Pool empties all caches without the help of their rings, so an idle or stalled ring withholds nothing.
type BufferCache struct {
	pool   *Pool
	stacks [classes]bufferStack
	// filled is set after a slot is filled, and cleared before the slots are drained. It lets the callers of an
	// exhausted pool skip the empty caches.
	filled atomic.Bool
	_      [64]byte
}

// bufferStack holds the cached buffers of one class. Only the ring fills a slot, but any thread may empty a slot. The
// buffer belongs to the thread whose swap returns it.
type bufferStack struct {
	slots []atomic.Uintptr // a buffer's offset plus 1, or 0
	top   int              // the slots from here on are empty; only the ring uses top
}

// Buffers returns the ring's cache of the engine's Pool. Any goroutine may call Buffers.
func (r *Ring) Buffers() *BufferCache { return &r.engine.pool.caches[r.index] }

// addCaches gives a new pool n caches.
func (p *Pool) addCaches(n int) {
	p.caches = make([]BufferCache, n)
	bytesPerClass := len(p.slabs) * slabSize / n
	for i := range p.caches {
		cache := &p.caches[i]
		cache.pool = p
		for class := range cache.stacks {
			cache.stacks[class].slots = make([]atomic.Uintptr, min(bytesPerClass/(PageSize<<class), maxCached))
		}
	}
}

// Get is like Pool.Get.
func (c *BufferCache) Get(n int) []byte {
	if n < 0 || n > MaxBuffer {
		return nil
	}
	class := classOf(n)
	for s := &c.stacks[class]; s.top > 0; {
		s.top--
		if slot := s.slots[s.top].Swap(0); slot != 0 {
			return c.pool.handOut(slot-1, class, n)
		}
	}
	b := c.pool.Get(n)
	if b != nil {
		c.refill(class)
	}
	return b
}

// refill adds buffers to the empty stack of a class.
func (c *BufferCache) refill(class int) {
	for range min(refillBytes/(PageSize<<class), len(c.stacks[class].slots)) - 1 {
		off, ok := c.pool.take(class)
		if !ok {
			return
		}
		c.keep(off, class)
	}
}

// Put is like Pool.Put.
func (c *BufferCache) Put(b []byte) {
	if off, class, reusable := c.pool.takeBack(b); reusable {
		c.keep(off, class)
	}
}

// keep caches a free buffer, or returns the buffer to the pool if its stack is full or the pool is closed.
func (c *BufferCache) keep(off uintptr, class int) {
	s := &c.stacks[class]
	top := s.top // read once: while the engine closes, a caller whose Post failed may Put from another thread
	if top >= len(s.slots) || c.pool.closed.Load() {
		c.pool.freeChunk(off)
		return
	}
	s.slots[top].Store(off + 1)
	s.top = top + 1
	if !c.filled.Load() {
		c.filled.Store(true)
	}
}

// filledSlots iterates over the slots that hold a buffer. Any thread may call it.
func (c *BufferCache) filledSlots(yield func(*atomic.Uintptr) bool) {
	for class := range c.stacks {
		slots := c.stacks[class].slots
		for i := range slots {
			if slots[i].Load() != 0 && !yield(&slots[i]) {
				return
			}
		}
	}
}

// drainCaches returns all cached buffers to the pool. It drains every class, because one small buffer keeps a whole
// slab from the other classes.
func (p *Pool) drainCaches() {
	p.draining.Lock()
	defer p.draining.Unlock()
	for i := range p.caches {
		cache := &p.caches[i]
		if !cache.filled.Load() {
			continue
		}
		cache.filled.Store(false)
		for slot := range cache.filledSlots {
			if value := slot.Swap(0); value != 0 {
				p.freeChunk(value - 1)
			}
		}
	}
}

// cached returns the number of buffers in all caches.
func (p *Pool) cached() (n int) {
	for i := range p.caches {
		for range p.caches[i].filledSlots {
			n++
		}
	}
	return n
}
