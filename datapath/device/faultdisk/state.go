package faultdisk

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	sectorSize = 512
	pageSize   = 4 << 10
	undoUnit   = 64 << 10
)

// diskState holds the disk's content and applies the faults.
type diskState struct {
	mu      sync.Mutex
	data    []byte
	cached  map[int64][][]byte // by offset: a sector's earlier contents since the last flush
	undo    map[int64][]byte   // by offset: what a unit had at the last save; nil before the first
	faults  Faults
	outcome Outcome
	failed  int64 // the offset of the request that has failed
	off     bool
	held    chan struct{} // closed when held requests may go on; nil if none has to wait
}

// awaitRelease waits if the block at off is to be held.
func (s *diskState) awaitRelease(off int64) {
	s.mu.Lock()
	held := s.held
	matches := s.faults.Hold != "" && bytes.HasPrefix(s.data[min(off, Size):], []byte(s.faults.Hold))
	if matches {
		s.outcome.Matched++
	}
	s.mu.Unlock()
	if matches && held != nil {
		<-held
	}
}

// awaitWriteRelease waits if the write of p is to be held.
func (s *diskState) awaitWriteRelease(p []byte) {
	s.mu.Lock()
	held := s.held
	matches := s.faults.HoldWrites != "" && bytes.HasPrefix(p, []byte(s.faults.HoldWrites))
	if matches {
		s.outcome.Matched++
	}
	s.mu.Unlock()
	if matches && held != nil {
		<-held
	}
}

// release lets the held requests go on. The caller holds mu.
func (s *diskState) release() {
	if s.held != nil {
		close(s.held)
		s.held = nil
	}
}

func (s *diskState) readLatency() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.faults.ReadLatency
}

func (s *diskState) obey(c controlMessage) Outcome {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.CutPower {
		s.cutPower()
	}
	if c.Heal {
		s.faults.Fail = ""
		s.release()
	}
	if c.CutPower || c.Query || c.Heal {
		return s.outcome
	}
	if c.RollBack {
		for at, old := range s.undo {
			copy(s.data[at:], old)
		}
	}
	if c.Save || c.RollBack {
		s.undo = map[int64][]byte{}
	}
	previous := s.outcome
	s.faults = c.Faults
	s.release()
	if c.Faults.Hold != "" || c.Faults.HoldWrites != "" {
		s.held = make(chan struct{})
	}
	s.outcome = Outcome{}
	s.off = false
	s.cached = map[int64][][]byte{}
	return previous
}

// admit counts a request, and returns its error. The caller holds mu.
func (s *diskState) admit(r Request, off int64) syscall.Errno {
	if r != Read {
		s.faults.CutAt--
		if s.faults.CutAt == 0 {
			s.cutPower()
		}
	}
	if s.off {
		return syscall.EIO
	}
	if r == s.faults.Fail {
		s.faults.FailAt--
		if s.faults.FailAt == 0 {
			s.outcome.Failed = true
			s.failed = off
			return s.faults.errno()
		}
		if s.faults.BadSector && s.outcome.Failed && off == s.failed {
			return s.faults.errno()
		}
	}
	return 0
}

func (f Faults) errno() syscall.Errno {
	if f.Medium {
		return syscall.ENODATA
	}
	return syscall.EIO
}

// touchesUnreadable reports whether a request includes the sector of Faults.Unreadable.
func (f Faults) touchesUnreadable(p []byte, off int64) bool {
	return f.Unreadable != 0 && off <= f.Unreadable && f.Unreadable < off+int64(len(p))
}

// cutPower drops a part of the cache. Sectors are lost in groups of a random size, as the pages or segments of a real
// cache are.
func (s *diskState) cutPower() {
	rng := rand.New(rand.NewPCG(s.faults.Seed, 0))
	group := []int64{sectorSize, pageSize, 64 << 10, 16 << 20}[rng.IntN(4)]
	if s.faults.WholePages {
		group = max(group, pageSize)
	}
	share := []float64{0.1, 0.5, 0.5, 0.9}[rng.IntN(4)]
	for _, at := range slices.Sorted(maps.Keys(s.cached)) {
		if rand.New(rand.NewPCG(s.faults.Seed, uint64(at/group))).Float64() < share {
			earlier := s.cached[at]
			if s.faults.WholePages { // the sectors of a page choose alike
				rng = rand.New(rand.NewPCG(^s.faults.Seed, uint64(at/pageSize)))
			}
			copy(s.data[at:], earlier[rng.IntN(len(earlier))])
			s.outcome.LostSectors++
		}
	}
	s.off = true
}

func (s *diskState) read(p []byte, off int64) (int, syscall.Errno) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if errno := s.admit(Read, off); errno != 0 {
		return 0, errno
	}
	if s.faults.touchesUnreadable(p, off) {
		return 0, syscall.ENODATA
	}
	return copy(p, s.data[min(off, Size):]), 0
}

func (s *diskState) write(p []byte, off int64) syscall.Errno {
	s.mu.Lock()
	defer s.mu.Unlock()
	if errno := s.admit(Write, off); errno != 0 {
		return errno
	}
	if s.faults.Unwritable && s.faults.touchesUnreadable(p, off) {
		return syscall.ENODATA
	}
	end := off + int64(len(p))
	for at := off - off%undoUnit; s.undo != nil && at < end; at += undoUnit {
		if s.undo[at] == nil {
			s.undo[at] = bytes.Clone(s.data[at : at+undoUnit])
		}
	}
	for at := off; s.faults != (Faults{}) && at < end; at += sectorSize {
		s.cached[at] = append(s.cached[at], bytes.Clone(s.data[at:at+sectorSize]))
	}
	if s.faults.touchesUnreadable(p, off) {
		s.faults.Unreadable = 0
	}
	copy(s.data[off:], p)
	return 0
}

func (s *diskState) flush() syscall.Errno {
	s.mu.Lock()
	defer s.mu.Unlock()
	errno := s.admit(Flush, 0)
	if errno == 0 {
		clear(s.cached)
	}
	return errno
}
