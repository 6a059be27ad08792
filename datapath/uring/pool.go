package uring

import (
	"fmt"
	"math/bits"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	minClass  = 12 // 4 KiB
	maxClass  = 20 // 1 MiB
	classes   = maxClass - minClass + 1
	slabSize  = 1 << maxClass
	chunkBits = slabSize >> minClass // chunks of the smallest class in a slab
	// hugePage is the alignment of a pool. Its first slab is used most, and a buffer in a huge page
	// is one segment for the disk and one fragment for the network, not one per 4 KiB.
	hugePage = 2 << 20
	// regionSize is the kernel's limit for one registered buffer (1 GiB).
	regionSize = 1 << 30

	// PageSize is the alignment of every buffer of a Pool.
	PageSize = 1 << minClass
	// MaxBuffer is the largest buffer that a Pool hands out.
	MaxBuffer = slabSize
)

// Pool hands out 4,096-aligned buffers in power-of-two classes from 4 KiB to 1 MiB, out of one
// mapping outside Go's heap that every ring has registered. It is safe for concurrent use.
//
// The mapping is cut into slabs of 1 MiB; a slab serves one class while any of its buffers is out.
type Pool struct {
	mem   []byte
	base  uintptr
	slabs []slab
	// handedOut has an entry per page: the class index plus 1 where a caller's buffer begins, otherwise 0.
	handedOut []atomic.Int32
	caches    []BufferCache // by ring
	held      heldSet

	closed, unmapped atomic.Bool // closed is set after all classes are closed

	_ [64]byte // the caches read the fields above for each buffer, and the fields below change often

	inUse    atomic.Int64 // buffers that are handed out, cached, or held by the kernel
	class    [classes]poolClass
	draining sync.Mutex // makes a caller of drainCaches wait for the buffers that another caller has found

	mu   sync.Mutex // guards idle
	idle []int32    // slabs of no class
}

// poolClass tracks the free buffers of one size.
type poolClass struct {
	mu      sync.Mutex // guards partial, closed, and the slabs of this class
	partial []int32    // slabs with a free chunk; Get uses the last
	closed  bool
	_       [64]byte
}

// slab is 1 MiB of the pool. free has a bit for every chunk that is neither handed out nor cached.
type slab struct {
	class atomic.Int32 // class index, or -1 while idle
	nfree int32
	at    int32 // index in the class's partial list, or -1
	free  [chunkBits / 64]uint64
}

// newPool maps size bytes, a multiple of slabSize.
func newPool(size int64) (*Pool, error) {
	mem, err := unix.Mmap(-1, 0, int(size+hugePage), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, fmt.Errorf("uring: mapping a pool of %d bytes: %w", size, err)
	}
	start := uintptr(unsafe.Pointer(&mem[0]))
	skip := -start & (hugePage - 1)
	p := &Pool{mem: mem, base: start + skip, slabs: make([]slab, size/slabSize)}
	p.handedOut = make([]atomic.Int32, size/PageSize)
	// Only a hint; see hugePage.
	_ = unix.Madvise(mem[skip:int64(skip)+size], unix.MADV_HUGEPAGE)
	for i := len(p.slabs) - 1; i >= 0; i-- {
		p.slabs[i].class.Store(-1)
		p.slabs[i].at = -1
		p.idle = append(p.idle, int32(i))
	}
	p.held.pins = make(map[uintptr]*pinnedBuffer)
	return p, nil
}

// close makes Get return nil and unmaps the pool. If buffers are handed out, the last Put unmaps it.
func (p *Pool) close() error {
	for c := range p.class {
		p.class[c].mu.Lock()
		p.class[c].partial = nil
		p.class[c].closed = true
		p.class[c].mu.Unlock()
	}
	p.drainCaches()
	p.closed.Store(true)
	return p.unmapIfUnused()
}

// unmapIfUnused unmaps a closed pool once, unless a caller or the kernel may still use a buffer.
func (p *Pool) unmapIfUnused() error {
	if p.inUse.Load() != 0 || p.held.count.Load() != 0 {
		return nil
	}
	return p.unmap()
}

// unmap releases the mapping, unless an earlier call has released it.
func (p *Pool) unmap() error {
	if p.unmapped.Swap(true) {
		return nil
	}
	return unix.Munmap(p.mem)
}

// usable returns the aligned part of the mapping, from which buffers are allocated.
func (p *Pool) usable() []byte {
	skip := p.base - uintptr(unsafe.Pointer(&p.mem[0]))
	return p.mem[skip : skip+uintptr(len(p.slabs))*slabSize]
}

// regions cuts the pool into pieces that can be registered.
func (p *Pool) regions() (out [][]byte) {
	for m := p.usable(); len(m) > 0; m = m[min(len(m), regionSize):] {
		out = append(out, m[:min(len(m), regionSize)])
	}
	return out
}

// region returns the index of the registered buffer that contains b, or false if b is outside the
// pool.
func (p *Pool) region(b []byte) (uint16, bool) {
	off := uintptr(unsafe.Pointer(unsafe.SliceData(b))) - p.base
	if off >= uintptr(len(p.slabs))*slabSize {
		return 0, false
	}
	return uint16(off / regionSize), true
}

// classOf returns the class index of a size from 0 to MaxBuffer.
func classOf(n int) int {
	if n <= PageSize {
		return 0
	}
	return bits.Len(uint(n-1)) - minClass
}

// BufferSize returns the capacity of the buffer that a Pool hands out for n bytes: the least power of two that is at
// least n and PageSize.
func BufferSize(n int) int { return PageSize << classOf(n) }

// Get returns a buffer of n bytes with undefined content and the capacity of its class. It returns
// nil if n is negative or above MaxBuffer, or if the pool is exhausted. The caller owns the buffer
// until Put.
func (p *Pool) Get(n int) []byte {
	if n < 0 || n > MaxBuffer {
		return nil
	}
	c := classOf(n)
	off, ok := p.take(c)
	if !ok {
		p.drainCaches()
		if off, ok = p.take(c); !ok {
			return nil
		}
	}
	return p.handOut(off, c, n)
}

// handOut returns n bytes of the chunk of class c at off, and records that a caller owns the chunk.
func (p *Pool) handOut(off uintptr, c, n int) []byte {
	if p.handedOut[off/PageSize].Swap(int32(c)+1) != 0 {
		panic("uring: a buffer is handed out twice")
	}
	return p.usable()[off:][: n : PageSize<<c]
}

// take removes a free chunk of class c from its slab and returns its offset.
func (p *Pool) take(c int) (off uintptr, ok bool) {
	k := &p.class[c]
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed || len(k.partial) == 0 && !p.assignSlab(c) {
		return 0, false
	}
	p.inUse.Add(1) // under the lock, so that close sees it
	i := k.partial[len(k.partial)-1]
	s := &p.slabs[i]
	for w := range s.free {
		if s.free[w] == 0 {
			continue
		}
		bit := bits.TrailingZeros64(s.free[w])
		s.free[w] &^= 1 << bit
		if s.nfree--; s.nfree == 0 {
			k.unlink(p, i)
		}
		return uintptr(i)<<maxClass + uintptr(w*64+bit)<<(c+minClass), true
	}
	panic("uring: a slab with free chunks has none")
}

// assignSlab gives an idle slab to class c and reports whether there was one. The caller holds the
// class's mutex.
func (p *Pool) assignSlab(c int) bool {
	p.mu.Lock()
	n := len(p.idle)
	if n == 0 {
		p.mu.Unlock()
		return false
	}
	i := p.idle[n-1]
	p.idle = p.idle[:n-1]
	p.mu.Unlock()
	s := &p.slabs[i]
	s.nfree = int32(slabSize >> (c + minClass))
	for w := range s.free {
		s.free[w] = lowBits(int(s.nfree) - w*64)
	}
	s.class.Store(int32(c))
	p.class[c].link(p, i)
	return true
}

// lowBits returns a mask of the lowest n bits, with n clipped to 0..64.
func lowBits(n int) uint64 {
	switch {
	case n <= 0:
		return 0
	case n >= 64:
		return ^uint64(0)
	}
	return 1<<n - 1
}

func (k *poolClass) link(p *Pool, i int32) {
	p.slabs[i].at = int32(len(k.partial))
	k.partial = append(k.partial, i)
}

func (k *poolClass) unlink(p *Pool, i int32) {
	s := &p.slabs[i]
	last := k.partial[len(k.partial)-1]
	k.partial[s.at] = last
	p.slabs[last].at = s.at
	k.partial = k.partial[:len(k.partial)-1]
	s.at = -1
}

// Put takes back a buffer that Get returned, or any slice that begins where it began. It panics on
// a buffer that is not the pool's and on one that is not handed out (a double Put): both mean that
// memory has two owners. A buffer that the kernel still holds (Op.Held) stays counted until it
// comes back.
func (p *Pool) Put(b []byte) {
	if off, _, reusable := p.takeBack(b); reusable {
		p.freeChunk(off)
	}
}

// takeBack ends the caller's ownership of b, and returns its offset and class. A buffer that the kernel holds is not
// reusable; unpin frees it.
func (p *Pool) takeBack(b []byte) (off uintptr, c int, reusable bool) {
	off = uintptr(unsafe.Pointer(unsafe.SliceData(b))) - p.base
	if off >= uintptr(len(p.slabs))*slabSize {
		panic("uring: Pool.Put of a buffer that is not the pool's")
	}
	if off%PageSize == 0 {
		c = int(p.handedOut[off/PageSize].Swap(0))
	}
	if c == 0 {
		panic("uring: Pool.Put of a buffer that is not handed out")
	}
	return off, c - 1, p.held.count.Load() == 0 || !p.held.deferPut(off)
}

func (p *Pool) freeChunk(off uintptr) {
	i := int32(off >> maxClass)
	s := &p.slabs[i]
	c := s.class.Load()
	if c < 0 {
		panic("uring: Pool.Put of a buffer that is not handed out")
	}
	k := &p.class[c]
	k.mu.Lock()
	chunk := (off & (slabSize - 1)) >> (uint(c) + minClass)
	bit := uint64(1) << (chunk % 64)
	if s.class.Load() != c || s.free[chunk/64]&bit != 0 || off&(PageSize<<c-1) != 0 {
		k.mu.Unlock()
		panic("uring: Pool.Put of a buffer that is not handed out")
	}
	s.free[chunk/64] |= bit
	s.nfree++
	if !k.closed { // a blocking call may end after the engine
		p.relinkSlab(k, i, int(c))
	}
	k.mu.Unlock()
	if p.inUse.Add(-1) == 0 && p.closed.Load() {
		_ = p.unmapIfUnused() // a failure only leaks the mapping
	}
}

// relinkSlab moves slab i of class c, after one of its chunks was freed, to the partial list, or to
// the idle list if it is entirely free.
func (p *Pool) relinkSlab(k *poolClass, i int32, c int) {
	s := &p.slabs[i]
	if s.at < 0 {
		k.link(p, i)
	}
	if int(s.nfree) < slabSize>>(c+minClass) {
		return
	}
	k.unlink(p, i)
	s.class.Store(-1)
	p.mu.Lock()
	p.idle = append(p.idle, i)
	p.mu.Unlock()
}

// InUse returns the number of allocated buffers, including those that the kernel holds after their
// Put. Cached buffers do not count. The number is approximate while the pool is in use.
func (p *Pool) InUse() int { return max(int(p.inUse.Load())-p.cached(), 0) }

// Size returns the size of the pool in bytes.
func (p *Pool) Size() int64 { return int64(len(p.slabs)) * slabSize }
