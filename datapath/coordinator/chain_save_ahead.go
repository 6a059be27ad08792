package coordinator

import (
	"sync"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/sequential"
	"lunar/datapath/layout"
)

// A sequential writer would wait for a read, a write and a commit at each unit. So the units ahead of it are saved in
// the background, with one commit for many, and its writes become plain overwrites. Such a save is like any other: it
// holds its range, and a unit that was saved but not changed only takes space.

const (
	// streamPerWindow is the ratio of a stream's length to what is saved ahead of it. Comparisons take every saved unit
	// for a changed one, so it also limits what backups and replicas copy in vain.
	streamPerWindow = 16
	// maxWindow bounds what is saved ahead of a stream, and so the time for which a write waits for that.
	maxWindow = 8 << 20
	// maxSavesAhead bounds the windows of an image that are being saved.
	maxSavesAhead = 2
	// roomPerWindow is how many times a window must fit into the free space beyond the floor of the thick images.
	roomPerWindow = 16
)

// saveAhead follows the sequential writers of an image with a chain.
type saveAhead struct {
	mu      sync.Mutex    // guards the fields below; taken before the Writer's lock
	writer  *chain.Writer // of the layer to which the streams have added
	streams sequential.Detector
	running int
}

// saveAheadOf notes writes to ranges that the caller holds, and starts saving what their streams will write next.
func (sv *chainSaver) saveAheadOf(ranges ...layout.Range) {
	w, a := sv.writer.Load(), &sv.ahead
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.writer != w {
		a.writer = w
		a.streams = sequential.Detector{}
	}
	for _, r := range ranges {
		if !w.Needs(r) {
			continue
		}
		units := w.Units(r)
		// A window of less than two writes would save no commit.
		window := sequential.Window{Divisor: streamPerWindow, Min: 2 * units.Len, Max: maxWindow}
		next := a.streams.Observe(units, window)
		if a.running < maxSavesAhead && w.Needs(next) {
			a.running++
			sv.im.c.term.Go(func() { sv.saveWindow(w, next) })
		}
	}
}

// saveWindow saves and grants r, unless w has been replaced. It ignores errors: each write to a unit that has remained
// unsaved tries again, and then has the remedies of despiteSnapshots.
func (sv *chainSaver) saveWindow(w *chain.Writer, r layout.Range) {
	c := sv.im.c
	if c.fs.FreeBytes() >= c.reserve.Floor()+roomPerWindow*r.Len {
		c.fs.CrashPoint("saving ahead")
		_ = sv.im.locks.withShared(c.term.Ctx, r, func() error {
			if sv.writer.Load() == w && sv.save(r) == nil {
				sv.grantAllSaved(r)
			}
			return nil
		})
	}
	sv.ahead.mu.Lock()
	defer sv.ahead.mu.Unlock()
	sv.ahead.running--
}
