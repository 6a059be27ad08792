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
	left    extent.Set // not loaded yet, and Withheld in the layout
	started bool       // the file's extents may be read
	used    int64      // bytes that the file occupied when it was opened

	// Until all is loaded, a file on XFS is assumed to share blocks.
	assumed  bool
	sharings uint64     // cowFork.sharings as long as nothing bears that out
	spare    extent.Set // cowFork.spare without the assumption
}

// readAtOnce returns all extents of an image that is being opened, unless it has many.
func (im *image) readAtOnce() (extents []layout.Extent, whole bool, err error) {
	if im.filledBy != nil {
		return nil, false, nil
	}
	if many, err := im.c.fs.HasManyExtents(im.file); many || err != nil {
		return nil, false, err
	}
	all := layout.Range{Len: im.layout.Size()}
	extents, front, err := im.readFront(all)
	if err != nil || front.End() < all.End() {
		return nil, false, err
	}
	return extents, true, nil
}

// readFront returns a bounded number of extents at the start of a frozen window, and the range that
// they describe. Every extent that is loaded comes from here.
func (im *image) readFront(window layout.Range) (extents []layout.Extent, front layout.Range, err error) {
	if window, err = im.completeFront(window); err != nil {
		return nil, front, err
	}
	shared := im.countsAsShared() // first: a clone may end meanwhile, but none can begin
	extents, front, err = filesystem.FirstExtents(im.file, window, maxFrozenExtents)
	if shared {
		extent.ForbidWrites(extents)
	}
	return extents, front, err
}

// countsAsShared reports whether written blocks are loaded as Shared, whatever FIEMAP says.
// CloneBeforeChange: blocks that have yet to be cloned only look unshared.
func (im *image) countsAsShared() bool { return im.readOnly || im.isCloned() }

// deferLoading leaves the layout Withheld until startLoading. The image is not published yet.
func (im *image) deferLoading(used int64) {
	im.load.left.Add(layout.Range{Len: im.layout.Size()})
	im.load.used = used
	if im.c.fs.Type() != filesystem.XFS {
		return
	}
	im.shares.Store(true)
	if !im.readOnly {
		im.load.assumed, im.load.spare = true, im.fork.spare
		im.fork.beginSpreading()
		im.load.sharings = im.fork.sharings
	}
}

// startLoading loads in the background what deferLoading has left. The caller is a call of the term,
// or its background work.
func (im *image) startLoading() {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.startLoadingLocked()
}

// startLoadingLocked is startLoading for a caller that holds mu.
func (im *image) startLoadingLocked() {
	if im.load.started || im.load.left.IsEmpty() {
		return
	}
	im.load.started = true
	im.c.term.Go(func() {
		ctx := im.c.term.Ctx
		err := im.loadInBackground(ctx)
		if err == nil {
			err = im.settleSharing(ctx)
		}
		if err != nil && ctx.Err() == nil && !errors.Is(err, ErrNotFound) {
			im.c.opts.Log.Warn("extents are loaded only on demand", "image", im.name(), "err", err)
		}
	})
}

// loadInBackground loads all that is left. Its window follows the density of the extents, so that
// little I/O waits for a step, and an empty terabyte takes few.
func (im *image) loadInBackground(ctx context.Context) error {
	for length := int64(sharingWindow); ; {
		window, ok := im.firstUnloaded(protocol.Everywhere)
		if !ok {
			return nil
		}
		window.Len = min(window.Len, length)
		im.c.fs.CrashPoint("loading")
		select {
		case im.c.loadSteps <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		front, err := im.loadFront(ctx, window)
		<-im.c.loadSteps
		if err != nil {
			return err
		}
		length = min(max(2*front.Len, sharingWindow), layout.MaxSize)
	}
}

// loadRange loads the regions of r, unless loading has not started. The caller holds no range of
// the image.
func (im *image) loadRange(ctx context.Context, r layout.Range) error {
	for {
		window, ok := im.firstUnloaded(protocol.Regions(r))
		if !ok {
			return nil
		}
		if _, err := im.loadFront(ctx, window); err != nil {
			return err
		}
	}
}

// loadAhead loads off, and as much after it as one step can.
func (im *image) loadAhead(ctx context.Context, off int64) error {
	at := protocol.Regions(layout.Range{Off: off, Len: 1})
	if run, ok := im.firstUnloaded(at); ok {
		if _, err := im.loadFront(ctx, layout.Range{Off: run.Off, Len: grantWindow}); err != nil {
			return err
		}
	}
	return im.loadRange(ctx, at)
}

// awaitsLoading reports whether loadRange has work in r. The caller holds mu.
func (im *image) awaitsLoading(r layout.Range) bool {
	return im.load.started && im.load.left.Overlaps(r)
}

// firstUnloaded returns the first run within r that can be loaded.
func (im *image) firstUnloaded(r layout.Range) (run layout.Range, ok bool) {
	im.mu.Lock()
	defer im.mu.Unlock()
	if im.awaitsLoading(r) {
		return im.load.left.First(r)
	}
	return run, false
}

// loadFront loads the start of what is still unloaded in window, and returns the range of that.
func (im *image) loadFront(ctx context.Context, window layout.Range) (front layout.Range, err error) {
	err = im.freezeMapping(ctx, window, func() (err error) {
		run, ok := im.firstUnloaded(window)
		if !ok {
			return nil
		}
		var extents []layout.Extent
		if extents, front, err = im.readFront(run); err != nil {
			return filesystem.AsReadError(err)
		}
		shared := slices.ContainsFunc(extents, extent.IsShared)
		if shared && !im.readOnly {
			err = im.c.fs.RecordReflinkFlag(im.file)
		}
		if slices.ContainsFunc(extents, extent.IsWritten) {
			err = errors.Join(err, im.c.fs.CommitUnsharing())
		}
		if err != nil {
			return err
		}
		return im.recordLoaded(front, extents, shared)
	})
	return front, err
}

// recordLoaded describes the frozen range r by extents, and grants it.
func (im *image) recordLoaded(r layout.Range, extents []layout.Extent, shared bool) error {
	im.mu.Lock()
	defer im.mu.Unlock()
	if err := im.replaceExtents(im.length, r, im.fork.spare.Restrict(atFileOffsets(extents))); err != nil {
		return err
	}
	if shared {
		im.fork.sharings++
	}
	im.load.left.Remove(r)
	im.table.MarkMissing(r)
	im.grantLocal(r)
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
// and none was shared since. The caller holds mu.
func (im *image) sharesNothingLoaded() bool {
	return im.load.assumed && im.fork.sharings == im.load.sharings && im.fork.sharers == 0 && !im.countsAsShared()
}

// unassumeSpreading forgets the spare blocks that were only assumed, and reports whether there were
// any. It is called when all is loaded or the image is closed. The caller holds mu.
func (im *image) unassumeSpreading() bool {
	if !im.fork.wide || !im.sharesNothingLoaded() {
		return false
	}
	im.fork.spreading, im.fork.spare = false, im.load.spare
	return true
}

// settleSharing drops the assumption that a loaded image shares blocks, if it is proven wrong.
func (im *image) settleSharing(ctx context.Context) error {
	im.mu.Lock()
	restricted := im.unassumeSpreading()
	im.mu.Unlock()
	if restricted {
		if err := im.findUnshared(ctx); err != nil {
			return err
		}
	}
	im.noticeSpreading()
	defer im.c.fs.CrashPoint("loaded")
	return im.freezeMapping(ctx, protocol.Everywhere, im.restoreWriteUnit)
}

// restoreWriteUnit allows writes of partial blocks again if XFS has certainly cleared the reflink
// flag. The caller has frozen all of the image.
func (im *image) restoreWriteUnit() error {
	im.mu.Lock()
	unshared := im.sharesNothingLoaded()
	im.mu.Unlock()
	if !unshared || im.c.fs.MayKeepReflinkFlag(im.id) {
		return nil
	}
	if cleared, err := im.clearReflinkFlag(); !cleared || err != nil {
		return err
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	if im.sharesNothingLoaded() {
		im.shares.Store(false)
		im.load.assumed = false
	}
	return nil
}

// recordBuffering must be called before a change may pass through the page cache. XFS could decline
// to clear the reflink flag after that.
func (im *image) recordBuffering() error {
	im.mu.Lock()
	assumed := im.sharesNothingLoaded()
	im.mu.Unlock()
	if !assumed {
		return nil
	}
	return im.c.fs.RecordReflinkFlag(im.file)
}
