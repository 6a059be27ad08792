package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// When a snapshot is deleted, its image has the shared blocks to itself again. Until the layout
// reflects that, the next write to each block pays for a commit. Until XFS clears the file's
// reflink flag, the kernel hands every write to a worker thread.

// sharingWindow bounds the bytes that are examined in one step. First writes there wait for it.
const sharingWindow = 256 << 20

// unshareTracker queues images whose blocks may no longer be shared. One goroutine examines them.
type unshareTracker struct {
	opts   *Options
	fs     *filesystem.Mount
	term   *term.Term
	images *imageSet
	empty  func() // has the trash swept until it is empty; does not block

	mu      sync.Mutex // guards the fields below
	due     []*image
	running bool

	postponed map[protocol.ImageID]bool // examined while the trash had open files
	awaited   map[string]bool           // the names of those
}

// add queues an image, and reports whether the caller has to start the goroutine.
func (s *unshareTracker) add(im *image) (start bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.due, im) {
		s.due = append(s.due, im)
	}
	start, s.running = !s.running, true
	return start
}

// take empties the queue. The goroutine ends when it gets nothing.
func (s *unshareTracker) take() (due []*image) {
	s.mu.Lock()
	defer s.mu.Unlock()
	due, s.due, s.running = s.due, nil, len(s.due) > 0
	return due
}

// recheck examines in the background the open images of deleted snapshots, and those that spread
// spare blocks.
func (s *unshareTracker) recheck(deleted []protocol.Snapshot) {
	for _, im := range s.images.all() {
		path := im.name()
		ofImage := func(s protocol.Snapshot) bool { return s.Path == path }
		if slices.ContainsFunc(deleted, ofImage) || im.fork.spreads() {
			s.recheckImage(im)
		}
	}
}

// recheckFile is recheckImage for a file that may not be open.
func (s *unshareTracker) recheckFile(id protocol.ImageID) {
	if im := s.images.find(id); im != nil {
		s.recheckImage(im)
	}
}

// recheckImage examines one image in the background. The blocks of a snapshot never become writable.
func (s *unshareTracker) recheckImage(im *image) {
	if !im.readOnly && s.fs.Type() == filesystem.XFS && s.add(im) {
		s.term.Go(s.run)
	}
}

func (s *unshareTracker) run() {
	for due := s.take(); len(due) > 0; due = s.take() {
		waitErr := s.awaitDeletions(due)
		for _, im := range due {
			err := errors.Join(waitErr, im.checkSharing(s.term.Ctx))
			if err != nil && s.term.Ctx.Err() == nil && !errors.Is(err, ErrNotFound) {
				s.opts.Log.Warn("cannot check block sharing; blocks are still treated as shared",
					"image", im.name(), "err", err)
			}
		}
	}
}

// awaitDeletions waits until the blocks of deleted files are free. It does not wait for a file that is
// still open: the images in due are examined again after that.
func (s *unshareTracker) awaitDeletions(due []*image) error {
	open, err := s.sweepTrash()
	if err != nil {
		return err
	}
	if len(open) > 0 {
		s.postpone(due, open)
		s.empty()
	}
	return s.fs.AwaitDeletions()
}

// sweepTrash frees what can be freed now, and returns the names of the files that are still open.
func (s *unshareTracker) sweepTrash() (open []string, err error) {
	if names, _ := s.fs.Names(filesystem.TrashFolder); len(names) == 0 {
		return nil, nil
	}
	if err := s.term.AwaitBarrier(s.term.Ctx); err != nil {
		return nil, err
	}
	open, _ = s.fs.SweepTrash(s.term.Ctx) // EmptySoon reports it
	return open, s.term.Ctx.Err()
}

// postpone records that images may share blocks with these files in the trash.
func (s *unshareTracker) postpone(images []*image, open []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.awaited == nil {
		s.postponed, s.awaited = map[protocol.ImageID]bool{}, map[string]bool{}
	}
	for _, im := range images {
		s.postponed[im.id] = true
	}
	for _, name := range open {
		s.awaited[name] = true
	}
}

// recheckPostponed examines the postponed images, unless all files that they wait for are still open.
func (s *unshareTracker) recheckPostponed(open []string) {
	var due map[protocol.ImageID]bool
	s.mu.Lock()
	for name := range s.awaited {
		if !slices.Contains(open, name) {
			due, s.postponed, s.awaited = s.postponed, nil, nil
			break
		}
	}
	s.mu.Unlock()
	for id := range due {
		s.recheckFile(id)
	}
}

// checkSharing updates the layout, window by window, and then the reflink flag.
func (im *image) checkSharing(ctx context.Context) error {
	if im.warmer.cold.Load() && im.currentLayout().Is(protocol.Everywhere, isWithheld) {
		return nil // loading finds out later, and the other images must not wait for that
	}
	if im.fork.spreads() {
		return im.fork.checkSpreading(ctx)
	}
	if err := im.findUnshared(ctx); err != nil {
		return err
	}
	return im.locks.freezeMapping(ctx, protocol.Everywhere, im.dropReflinkFlag)
}

// findUnshared marks the blocks as writable that are shared no longer.
func (im *image) findUnshared(ctx context.Context) error {
	for off := int64(0); off < im.size(); {
		window := layout.Range{Off: off, Len: sharingWindow}
		err := im.locks.freezeMapping(ctx, window, func() (err error) {
			off, err = im.checkWindow(window)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// checkWindow examines the start of a frozen window and returns the offset at which to continue.
// CloneBeforeChange: it skips an image that is being cloned, whose blocks only look unshared.
func (im *image) checkWindow(window layout.Range) (next int64, err error) {
	if im.isCloned() || im.currentLayout().Is(window, func(s layout.State) bool { return s != layout.Shared }) {
		return window.End(), nil
	}
	extents, front, err := filesystem.FirstExtents(im.file, window, maxFrozenExtents)
	if err != nil {
		return 0, err
	}
	return front.End(), im.recordUnshared(front, extents)
}

// recordUnshared marks the blocks of window as writable that extents shows as no longer shared.
func (im *image) recordUnshared(window layout.Range, extents []layout.Extent) error {
	known := im.currentLayout()
	var own []layout.Extent
	for _, now := range extents {
		for e := range known.In(window.Intersect(layout.Range{Off: now.FileOff, Len: now.Len})) {
			if e.State == layout.Shared && now.State == layout.Written {
				e.State = layout.Written
				own = append(own, e)
			}
		}
	}
	im.mu.Lock()
	own = slices.DeleteFunc(im.fork.spare.Restrict(own), extent.IsShared)
	im.mu.Unlock()
	if len(own) == 0 {
		return nil
	}
	if err := im.c.fs.CommitUnsharing(); err != nil {
		return err
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	im.table.MarkMissing(window) // other nodes would redirect their writes for good
	return im.overlay(nil, nil, own)
}

// dropReflinkFlag asks XFS to treat the file as unshared. XFS may silently decline, so the image's
// writeUnit stays.
func (im *image) dropReflinkFlag() error {
	_, err := im.clearReflinkFlag()
	return err
}

// clearReflinkFlag reports whether the file lacks the flag, or XFS was asked to clear it. The caller has
// frozen all of the image.
func (im *image) clearReflinkFlag() (bool, error) {
	l := im.currentLayout()
	forgotten := im.forgetting.hasOnlyForgotten() && l.Bytes(layout.Shared) == 0
	if !forgotten && !canClearReflinkFlag(l) {
		return false, nil
	}
	if n, err := filesystem.MappedExtents(im.file); err != nil || n > reflink.MaxFlagExtents {
		return im.c.fs.LacksReflinkFlag(im.file), err
	}
	if forgotten {
		var err error
		if l, err = im.forgetting.readWholeLayout(); err != nil || !canClearReflinkFlag(l) {
			return false, err
		}
	}
	f, err := im.c.fs.Reopen(im.file, unix.O_RDWR)
	if err != nil {
		return false, err
	}
	return true, errors.Join(im.c.fs.ClearReflinkFlag(f, l), f.Close())
}

// canClearReflinkFlag reports whether ClearReflinkFlag would change no block of a file with this layout.
func canClearReflinkFlag(l *layout.Layout) bool {
	return l.Bytes(layout.Shared)+l.Bytes(layout.Withheld) == 0 && l.Bytes(layout.Written) > 0
}

// trashSwept follows a sweep of the trash: see cleanup.NewTrash.
func (s *unshareTracker) trashSwept(open []string, inherited bool) {
	s.recheckPostponed(open)
	if inherited {
		for _, im := range s.images.all() {
			s.recheckImage(im)
		}
	}
}
