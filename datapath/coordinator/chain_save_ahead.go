package coordinator

import (
	"errors"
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
	// saveAheadMargin is the free space that a window must leave beyond the floor of the thick images. It allows for
	// the windows that other images are saving.
	saveAheadMargin = 64 << 20
)

// saveAhead follows the sequential writers of an image with a chain.
type saveAhead struct {
	mu      sync.Mutex    // guards the fields below; taken before the Writer's lock
	writer  *chain.Writer // of the layer to which the streams have added
	streams sequential.Detector
	failed  bool // a window of writer has failed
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
		a.failed = false
	}
	if a.failed {
		return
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

// saveWindow saves and grants r, unless w has been replaced. After an error, each write to a unit that has remained
// unsaved tries again, and then has the remedies of despiteSnapshots. No further window is begun for w, because a disk
// may take seconds to give up on a sector, and the writes to the rest of the window wait for that.
func (sv *chainSaver) saveWindow(w *chain.Writer, r layout.Range) {
	c, a := sv.im.c, &sv.ahead
	c.fs.CrashPoint("saving ahead")
	err := sv.im.locks.withShared(c.term.Ctx, r, func() error {
		if sv.writer.Load() != w || c.fs.FreeBytes()-r.Len < c.reserve.Floor()+saveAheadMargin {
			return nil
		}
		if err := sv.save(r); err != nil {
			return err
		}
		sv.grantAllSaved(r)
		return nil
	})
	if err != nil && c.term.Ctx.Err() == nil && !errors.Is(err, ErrNotFound) { // that is a closed image
		c.opts.Log.Warn("cannot save ahead of sequential writes; each write now saves its own old data",
			"image", sv.im.name(), "err", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.running--
	if err != nil && a.writer == w {
		a.failed = true
	}
}
