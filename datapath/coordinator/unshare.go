package coordinator

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// When a snapshot is deleted, its image has the shared blocks to itself again. Until the layout
// reflects that, the next write to each block pays for a commit. Until XFS clears the file's
// reflink flag, the kernel hands every write to a worker thread.

// sharingWindow bounds the bytes that are examined in one step. First writes there wait for it.
const sharingWindow = 256 << 20

// checkSharing updates the layout, window by window, and then the reflink flag.
func (im *image) checkSharing(ctx context.Context) error {
	if im.mapLoader.cold.Load() && im.currentLayout().Is(protocol.Everywhere, isWithheld) {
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
		im.delegator.recallUnshared(ctx, window)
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
