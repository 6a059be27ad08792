package faultdisk

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
)

const (
	sectorSize = 512
	undoUnit   = 64 << 10
)

// medium holds the disk's content and applies the faults.
type medium struct {
	mu      sync.Mutex
	data    []byte
	cached  map[int64][][]byte // by offset: a sector's earlier contents since the last flush
	undo    map[int64][]byte   // by offset: what a unit had at the last save; nil before the first
	faults  Faults
	outcome Outcome
	failed  int64 // the offset of the request that has failed
	off     bool
}

func (m *medium) obey(c command) Outcome {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.CutPower {
		m.cutPower()
		return m.outcome
	}
	if c.RollBack {
		for at, old := range m.undo {
			copy(m.data[at:], old)
		}
	}
	if c.Save || c.RollBack {
		m.undo = map[int64][]byte{}
	}
	previous := m.outcome
	m.faults = c.Faults
	m.outcome = Outcome{}
	m.off = false
	m.cached = map[int64][][]byte{}
	return previous
}

// admit counts a request, and returns its error. The caller holds mu.
func (m *medium) admit(r Request, off int64) syscall.Errno {
	if r != Read {
		m.faults.CutAt--
		if m.faults.CutAt == 0 {
			m.cutPower()
		}
	}
	if r == m.faults.Fail {
		m.faults.FailAt--
		if m.faults.FailAt == 0 {
			m.outcome.Failed = true
			m.failed = off
			return syscall.EIO
		}
		if m.faults.BadSector && m.outcome.Failed && off == m.failed {
			return syscall.EIO
		}
	}
	if m.off {
		return syscall.EIO
	}
	return 0
}

// cutPower drops a part of the cache. Sectors are lost in groups of a random size, as the pages or segments of a real
// cache are.
func (m *medium) cutPower() {
	rng := rand.New(rand.NewPCG(m.faults.Seed, 0))
	group := []int64{sectorSize, 4 << 10, 64 << 10, 16 << 20}[rng.IntN(4)]
	share := []float64{0.1, 0.5, 0.5, 0.9}[rng.IntN(4)]
	for _, at := range slices.Sorted(maps.Keys(m.cached)) {
		if rand.New(rand.NewPCG(m.faults.Seed, uint64(at/group))).Float64() < share {
			earlier := m.cached[at]
			copy(m.data[at:], earlier[rng.IntN(len(earlier))])
			m.outcome.LostSectors++
		}
	}
	m.off = true
}

func (m *medium) read(p []byte, off int64) (int, syscall.Errno) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if errno := m.admit(Read, off); errno != 0 {
		return 0, errno
	}
	return copy(p, m.data[min(off, Size):]), 0
}

func (m *medium) write(p []byte, off int64) syscall.Errno {
	m.mu.Lock()
	defer m.mu.Unlock()
	if errno := m.admit(Write, off); errno != 0 {
		return errno
	}
	end := off + int64(len(p))
	for at := off - off%undoUnit; m.undo != nil && at < end; at += undoUnit {
		if m.undo[at] == nil {
			m.undo[at] = bytes.Clone(m.data[at : at+undoUnit])
		}
	}
	for at := off; m.faults != (Faults{}) && at < end; at += sectorSize {
		m.cached[at] = append(m.cached[at], bytes.Clone(m.data[at:at+sectorSize]))
	}
	copy(m.data[off:], p)
	return 0
}

func (m *medium) flush() syscall.Errno {
	m.mu.Lock()
	defer m.mu.Unlock()
	errno := m.admit(Flush, 0)
	if errno == 0 {
		clear(m.cached)
	}
	return errno
}
