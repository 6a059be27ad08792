package readcache

import (
	"log/slog"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/internal/hugepages"
)

const (
	maxSlots = 1 << 28
	// chunkSlots is the step in which the memory grows, whenever less than half a step is unused.
	chunkSlots = 16 << 20 / BlockSize
)

// slotMemory holds the blocks outside the Go heap. A goroutine makes each chunk resident before its slots are used,
// because a page fault on a lane would delay all I/O of that lane.
type slotMemory struct {
	limit  int
	log    *slog.Logger
	chunks [][]byte // those below ready do not change

	ready   atomic.Uint32 // slots that have memory
	taken   atomic.Uint32 // slots that have been given out
	growing atomic.Bool   // it stays set once the memory cannot grow any further
	failed  atomic.Bool   // the memory has stopped short of the limit

	mu     sync.Mutex // held while the memory grows; guards the fields below
	unmap  []func()
	closed bool
}

func (m *slotMemory) init(limit int, log *slog.Logger) {
	m.limit = limit
	m.log = log
	m.chunks = make([][]byte, (limit+chunkSlots-1)/chunkSlots)
}

func (m *slotMemory) block(slot uint32) []byte {
	return m.chunks[slot/chunkSlots][slot%chunkSlots*BlockSize:][:BlockSize]
}

// take returns an unused slot, if one is ready.
func (m *slotMemory) take() (slot uint32, ok bool) {
	defer m.growIfLow()
	for slot = m.taken.Load(); slot < m.ready.Load(); slot = m.taken.Load() {
		if m.taken.CompareAndSwap(slot, slot+1) {
			return slot, true
		}
	}
	return 0, false
}

func (m *slotMemory) isLow() bool { return m.ready.Load() < m.taken.Load()+chunkSlots/2 }

func (m *slotMemory) growIfLow() {
	if !m.growing.Load() && m.isLow() && m.growing.CompareAndSwap(false, true) {
		go m.grow()
	}
}

// grow adds one chunk.
func (m *slotMemory) grow() {
	m.mu.Lock()
	defer m.mu.Unlock()
	ready := int(m.ready.Load())
	slots := min(chunkSlots, m.limit-ready)
	if m.closed || slots == 0 {
		return
	}
	chunk, unmap, err := hugepages.Map(slots * BlockSize)
	if err != nil {
		m.failed.Store(true)
		m.log.Warn("the read cache cannot grow", "bytes", ready*BlockSize, "err", err)
		return
	}
	_ = unix.Madvise(chunk, unix.MADV_DONTDUMP) // guests' data does not belong in a core dump
	_ = unix.Mlock(chunk)                       // without the right to lock memory, the cache still works
	m.unmap = append(m.unmap, unmap)
	m.chunks[ready/chunkSlots] = chunk
	m.ready.Add(uint32(slots))
	m.growing.Store(false)
}

func (m *slotMemory) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, unmap := range m.unmap {
		unmap()
	}
	m.unmap = nil
	m.closed = true
}
