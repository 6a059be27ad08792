package mounted

import (
	"sync"
	"sync/atomic"

	"lunar/datapath/protocol"
)

// stepCounterBits sets how many counters the files of a volume share.
const stepCounterBits = 12

// StepCounters counts the steps of work that grows with an image. Work that fits into one step is not counted, so that
// a busy volume does not hide a call that hangs.
type StepCounters struct {
	all    atomic.Uint64
	byFile [1 << stepCounterBits]atomic.Uint32 // by a hash of the ID; a collision only extends a time limit

	queueMu sync.Mutex
	queued  map[*protocol.ImageID]bool // the file of each comparison that waits for a slot
}

func (s *StepCounters) of(id protocol.ImageID) *atomic.Uint32 {
	const goldenRatio = 0x9e3779b97f4a7c15 // Fibonacci hashing
	return &s.byFile[uint64(id)*goldenRatio>>(64-stepCounterBits)]
}

// Count records a step of work on the files.
func (s *StepCounters) Count(files ...protocol.ImageID) {
	s.all.Add(1)
	for _, id := range files {
		s.of(id).Add(1)
	}
}

// CountWindow records a step of a comparison, which also brings the waiting comparisons closer to their turn.
func (s *StepCounters) CountWindow(file protocol.ImageID) {
	s.Count(file)
	s.queueMu.Lock()
	defer s.queueMu.Unlock()
	for waiting := range s.queued {
		s.of(*waiting).Add(1)
	}
}

// JoinComparisonQueue makes CountWindow count for the file too, until leave is called.
func (s *StepCounters) JoinComparisonQueue(file protocol.ImageID) (leave func()) {
	s.queueMu.Lock()
	defer s.queueMu.Unlock()
	if s.queued == nil {
		s.queued = map[*protocol.ImageID]bool{}
	}
	s.queued[&file] = true
	return func() {
		s.queueMu.Lock()
		defer s.queueMu.Unlock()
		delete(s.queued, &file)
	}
}

// Queued returns how many comparisons wait for a slot.
func (s *StepCounters) Queued() int {
	s.queueMu.Lock()
	defer s.queueMu.Unlock()
	return len(s.queued)
}

// Sum returns the steps of the files, or without any those of the volume.
func (s *StepCounters) Sum(files ...protocol.ImageID) (steps uint64) {
	if len(files) == 0 {
		return s.all.Load()
	}
	for _, id := range files {
		steps += uint64(s.of(id).Load())
	}
	return steps
}
