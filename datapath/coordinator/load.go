package coordinator

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Opening an image takes the same time at any number of extents. One that has many starts with all
// of its layout Withheld, so that I/O goes through the coordinator's file, and is loaded in the
// background. LoadBeforeChange: a range is loaded before its data changes. So the loader sees every
// block that was shared when it was written, and no write has failed in what it loads.

// maxLoadSteps bounds the steps of background loading that run at once on a volume.
const maxLoadSteps = 4

// layoutLoad is the state of an image whose layout was not read at once. image.mu guards it.
type layoutLoad struct {
	im *image

	left    extent.Set // not loaded yet, and Withheld in the layout
	started bool       // the file's extents may be read
	used    int64      // bytes that the file occupied when it was opened

	// Until all is loaded, a file on XFS is assumed to share blocks.
	assumed  bool
	sharings uint64     // cowFork.sharings as long as nothing bears that out
	spare    extent.Set // cowFork.spare without the assumption
}

// readAtOnce returns all extents of an image that is being opened, unless it has many.
func (ld *layoutLoad) readAtOnce() (extents []layout.Extent, whole bool, err error) {
	if ld.im.filledBy != nil {
		return nil, false, nil
	}
	if many, err := ld.im.c.fs.HasManyExtents(ld.im.file); many || err != nil {
		return nil, false, err
	}
	all := layout.Range{Len: ld.im.layout.Size()}
	extents, front, err := ld.readFront(all)
	if err != nil || front.End() < all.End() {
		return nil, false, err
	}
	return extents, true, nil
}

// readFront returns a bounded number of extents at the start of a frozen window, and the range that
// they describe. Every extent that is loaded comes from here.
func (ld *layoutLoad) readFront(window layout.Range) (extents []layout.Extent, front layout.Range, err error) {
	if window, err = ld.im.completeFront(window); err != nil {
		return nil, front, err
	}
	shared := ld.im.countsAsShared() // first: a clone may end meanwhile, but none can begin
	extents, front, err = filesystem.FirstExtents(ld.im.file, window, maxFrozenExtents)
	if shared {
		extent.ForbidWrites(extents)
	}
	return extents, front, err
}

// countsAsShared reports whether written blocks are loaded as Shared, whatever FIEMAP says.
// CloneBeforeChange: blocks that have yet to be cloned only look unshared.
func (im *image) countsAsShared() bool { return im.readOnly || im.isCloned() }

// deferLoading leaves the layout Withheld until loading starts. The image is not published yet.
func (ld *layoutLoad) deferLoading(used int64) {
	ld.left.Add(layout.Range{Len: ld.im.layout.Size()})
	ld.used = used
	if ld.im.c.fs.Type() != filesystem.XFS {
		return
	}
	ld.im.shares.Store(true)
	if !ld.im.readOnly {
		ld.assumed, ld.spare = true, ld.im.fork.spare
		ld.im.fork.beginSpreading()
		ld.sharings = ld.im.fork.sharings
	}
}

// start loads in the background what deferLoading has left. The caller is a call of the term,
// or its background work.
func (ld *layoutLoad) start() {
	ld.im.mu.Lock()
	defer ld.im.mu.Unlock()
	ld.startLocked()
}

// startLocked is start for a caller that holds image.mu.
func (ld *layoutLoad) startLocked() {
	if ld.started || ld.left.IsEmpty() {
		return
	}
	ld.started = true
	ld.im.c.term.Go(func() {
		ctx := ld.im.c.term.Ctx
		err := ld.loadInBackground(ctx)
		if err == nil {
			err = ld.settleSharing(ctx)
		}
		if err != nil && ctx.Err() == nil && !errors.Is(err, ErrNotFound) {
			ld.im.c.opts.Log.Warn("extents are loaded only on demand", "image", ld.im.name(), "err", err)
		}
	})
}

// loadInBackground loads all that is left. Its window follows the density of the extents, so that
// little I/O waits for a step, and an empty terabyte takes few.
func (ld *layoutLoad) loadInBackground(ctx context.Context) error {
	for length := int64(sharingWindow); ; {
		window, ok := ld.firstUnloaded(protocol.Everywhere)
		if !ok {
			return nil
		}
		window.Len = min(window.Len, length)
		ld.im.c.fs.CrashPoint("loading")
		select {
		case ld.im.c.loadSteps <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		front, err := ld.loadFront(ctx, window)
		<-ld.im.c.loadSteps
		if err != nil {
			return err
		}
		length = min(max(2*front.Len, sharingWindow), layout.MaxSize)
	}
}

// require loads the regions of r, unless loading has not started. The caller holds no range of
// the image.
func (ld *layoutLoad) require(ctx context.Context, r layout.Range) error {
	for {
		window, ok := ld.firstUnloaded(protocol.Regions(r))
		if !ok {
			return nil
		}
		if _, err := ld.loadFront(ctx, window); err != nil {
			return err
		}
	}
}

// requireAhead loads off, and as much after it as one step can.
func (ld *layoutLoad) requireAhead(ctx context.Context, off int64) error {
	at := protocol.Regions(layout.Range{Off: off, Len: 1})
	if run, ok := ld.firstUnloaded(at); ok {
		if _, err := ld.loadFront(ctx, layout.Range{Off: run.Off, Len: grantWindow}); err != nil {
			return err
		}
	}
	return ld.require(ctx, at)
}

// isDue reports whether require has work in r. The caller holds mu.
func (ld *layoutLoad) isDue(r layout.Range) bool {
	return ld.started && ld.left.Overlaps(r)
}

// firstUnloaded returns the first run within r that can be loaded.
func (ld *layoutLoad) firstUnloaded(r layout.Range) (run layout.Range, ok bool) {
	ld.im.mu.Lock()
	defer ld.im.mu.Unlock()
	if ld.isDue(r) {
		return ld.left.First(r)
	}
	return run, false
}

// loadFront loads the start of what is still unloaded in window, and returns the range of that.
func (ld *layoutLoad) loadFront(ctx context.Context, window layout.Range) (front layout.Range, err error) {
	err = ld.im.locks.freezeMapping(ctx, window, func() (err error) {
		run, ok := ld.firstUnloaded(window)
		if !ok {
			return nil
		}
		var extents []layout.Extent
		if extents, front, err = ld.readFront(run); err != nil {
			return filesystem.AsReadError(err)
		}
		shared := slices.ContainsFunc(extents, extent.IsShared)
		if shared && !ld.im.readOnly {
			err = ld.im.c.fs.RecordReflinkFlag(ld.im.file)
		}
		if slices.ContainsFunc(extents, extent.IsWritten) {
			err = errors.Join(err, ld.im.c.fs.CommitUnsharing())
		}
		if err != nil {
			return err
		}
		return ld.recordLoaded(front, extents, shared)
	})
	return front, err
}

// recordLoaded describes the frozen range r by extents, and grants it.
func (ld *layoutLoad) recordLoaded(r layout.Range, extents []layout.Extent, shared bool) error {
	ld.im.mu.Lock()
	defer ld.im.mu.Unlock()
	if err := ld.im.replaceExtents(ld.im.length, r, ld.im.fork.spare.Restrict(atFileOffsets(extents))); err != nil {
		return err
	}
	if shared {
		ld.im.fork.sharings++
	}
	ld.left.Remove(r)
	ld.im.table.MarkMissing(r)
	ld.im.grantLocal(r)
	return nil
}

// usedBytes returns what the image occupies. The caller holds mu.
func (im *image) usedBytes() int64 {
	var st unix.Stat_t
	if im.forgetting.begun && unix.Fstat(im.fd(), &st) == nil { // forgotten holes would count as allocated
		return min(st.Blocks*layout.Sector, im.layout.Allocated())
	}
	if im.load.left.IsEmpty() {
		return im.layout.Allocated()
	}
	return max(im.load.used, im.layout.Allocated()-im.load.left.Bytes())
}

// sharesNothingLoaded reports whether sharing is only assumed: no block has been loaded as shared,
// and none was shared since. The caller holds image.mu.
func (ld *layoutLoad) sharesNothingLoaded() bool {
	return ld.assumed && ld.im.fork.sharings == ld.sharings && ld.im.fork.sharers == 0 && !ld.im.countsAsShared()
}

// unassumeSpreading forgets the spare blocks that were only assumed, and reports whether there were
// any. It is called when all is loaded or the image is closed. The caller holds image.mu.
func (ld *layoutLoad) unassumeSpreading() bool {
	if !ld.im.fork.wide || !ld.sharesNothingLoaded() {
		return false
	}
	ld.im.fork.spreading, ld.im.fork.spare = false, ld.spare
	return true
}

// settleSharing drops the assumption that a loaded image shares blocks, if it is proven wrong.
func (ld *layoutLoad) settleSharing(ctx context.Context) error {
	ld.im.mu.Lock()
	restricted := ld.unassumeSpreading()
	ld.im.mu.Unlock()
	if restricted {
		if err := ld.im.findUnshared(ctx); err != nil {
			return err
		}
	}
	ld.im.fork.noticeSpreading()
	defer ld.im.c.fs.CrashPoint("loaded")
	return ld.im.locks.freezeMapping(ctx, protocol.Everywhere, ld.restoreWriteUnit)
}

// restoreWriteUnit allows writes of partial blocks again if XFS has certainly cleared the reflink
// flag. The caller has frozen all of the image.
func (ld *layoutLoad) restoreWriteUnit() error {
	ld.im.mu.Lock()
	unshared := ld.sharesNothingLoaded()
	ld.im.mu.Unlock()
	if !unshared || ld.im.c.fs.MayKeepReflinkFlag(ld.im.id) {
		return nil
	}
	if cleared, err := ld.im.clearReflinkFlag(); !cleared || err != nil {
		return err
	}
	ld.im.mu.Lock()
	defer ld.im.mu.Unlock()
	if ld.sharesNothingLoaded() {
		ld.im.shares.Store(false)
		ld.assumed = false
	}
	return nil
}

// recordBuffering must be called before a change may pass through the page cache. XFS could decline
// to clear the reflink flag after that.
func (ld *layoutLoad) recordBuffering() error {
	ld.im.mu.Lock()
	assumed := ld.sharesNothingLoaded()
	ld.im.mu.Unlock()
	if !assumed {
		return nil
	}
	return ld.im.c.fs.RecordReflinkFlag(ld.im.file)
}
