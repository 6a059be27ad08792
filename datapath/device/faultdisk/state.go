package faultdisk

import (
	"bytes"
	"sync"
	"syscall"
	"time"

	"lunar/datapath/device/writecache"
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
	cache   *writecache.Cache
	undo    map[int64][]byte // by offset: what a unit had at the last save; nil before the first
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
	if c.Faults.KeepHeld {
		return previous
	}
	s.release()
	if c.Faults.Hold != "" || c.Faults.HoldWrites != "" {
		s.held = make(chan struct{})
	}
	s.outcome = Outcome{}
	s.off = false
	s.emptyCache()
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

// emptyCache makes the content durable, and prepares the cache for the present faults.
func (s *diskState) emptyCache() {
	config := writecache.Config{Size: Size, Atomic: sectorSize, Capacity: Size}
	if s.faults.WholePages {
		config.Atomic = pageSize
	}
	s.cache = writecache.New(writecache.Memory(s.data), config)
}

// cutPower drops a part of the cache.
func (s *diskState) cutPower() {
	loss, _ := s.cache.CutPower(s.faults.Seed) // memory takes back what was read from it
	s.outcome.LostSectors += int(loss.Bytes / sectorSize)
	s.off = true
}

func (s *diskState) read(p []byte, off int64) (int, syscall.Errno) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if errno := s.admit(Read, off); errno != 0 {
		return 0, errno
	}
	if s.faults.touchesUnreadable(p, off) {
		return 0, s.faults.errno()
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
	if s.faults != (Faults{}) && s.cache.Record(off, int64(len(p))) != nil {
		return syscall.EIO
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
		s.cache.Flush()
	}
	return errno
}
