package coordinator

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// stepCounterBits sets how many counters the files of a volume share.
const stepCounterBits = 12

// mapReadTimePerExtent limits how long the read of an extent map counts as progress. The read has no steps that could be
// seen. It makes one request at a time for about 250 extents, so this allows a request 50 ms.
const mapReadTimePerExtent = 200 * time.Microsecond

// unknownMapReadTime is the time for a file that has been renamed since it was opened.
const unknownMapReadTime = 10 * time.Minute

// stepCounters counts the steps of work that grows with an image. Work that fits into one step is not counted, so that
// a busy volume does not hide a call that hangs.
type stepCounters struct {
	all    atomic.Uint64
	byFile [1 << stepCounterBits]atomic.Uint32 // by a hash of the ID; a collision only extends a time limit

	mu       sync.Mutex
	readEnds map[*mapRead]time.Time // until when each running read counts as progress

	queueMu sync.Mutex
	queued  map[*protocol.ImageID]bool // the file of each comparison that waits for a slot
}

func (s *stepCounters) of(id protocol.ImageID) *atomic.Uint32 {
	const goldenRatio = 0x9e3779b97f4a7c15 // Fibonacci hashing
	return &s.byFile[uint64(id)*goldenRatio>>(64-stepCounterBits)]
}

// count records a step of work on the files.
func (s *stepCounters) count(files ...protocol.ImageID) {
	s.all.Add(1)
	for _, id := range files {
		s.of(id).Add(1)
	}
}

// countWindow records a step of a comparison, which also brings the waiting comparisons closer to their turn.
func (s *stepCounters) countWindow(file protocol.ImageID) {
	s.count(file)
	s.queueMu.Lock()
	defer s.queueMu.Unlock()
	for waiting := range s.queued {
		s.of(*waiting).Add(1)
	}
}

func (s *stepCounters) joinComparisonQueue(file protocol.ImageID) (leave func()) {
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

// Steps returns a number that changes while long work on one of the files, or without any on the volume, makes progress.
func (c *Coordinator) Steps(_ context.Context, files ...protocol.ImageID) (steps uint64, err error) {
	if err := c.term.Enter(); err != nil {
		return 0, err
	}
	defer c.term.Exit(&err)
	c.countMapReads(time.Now())
	if len(files) == 0 {
		return c.steps.all.Load(), nil
	}
	for _, id := range files {
		steps += uint64(c.steps.of(id).Load())
	}
	return steps, nil
}

// countMapReads counts a step for each running read of an extent map that has not used up its time. That time begins
// when the read is first seen here.
func (c *Coordinator) countMapReads(now time.Time) {
	c.maps.mu.Lock()
	running := maps.Clone(c.maps.running)
	c.maps.mu.Unlock()
	c.steps.mu.Lock()
	defer c.steps.mu.Unlock()
	ends := make(map[*mapRead]time.Time, len(running))
	for id, read := range running {
		end, known := c.steps.readEnds[read]
		if !known {
			end = now.Add(c.mapReadTime(read))
		}
		ends[read] = end
		if now.Before(end) {
			c.steps.count(id)
		}
	}
	c.steps.readEnds = ends
}

// mapReadTime returns the time for a read. The size of the map was recorded before the read began.
func (c *Coordinator) mapReadTime(read *mapRead) time.Duration {
	f, err := c.fs.Open(read.path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return unknownMapReadTime
	}
	defer func() { _ = f.Close() }()
	extents, err := filesystem.MappedExtents(f)
	if err != nil {
		return unknownMapReadTime
	}
	return time.Duration(extents) * mapReadTimePerExtent
}
