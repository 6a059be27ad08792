package coordinator

import (
	"context"
	"errors"
	"os"
	"slices"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// XFS sets blocks aside for a copy on write in the file's copy-on-write fork, which no system call
// shows. A write to an offset that has such a spare block goes there and frees the old block, even
// if that is not shared. BlocksStay: wherever there may be a spare block, a written block counts as
// Shared, so that it is written only after a recall and with a commit. That write uses the spare
// block up. The fork is empty after a mount.

// cowFork is what is known of an open image's copy-on-write fork. image.mu guards it.
type cowFork struct {
	im *image

	spare extent.Set
	// wide means that XFS sets more blocks aside than are written. It is fixed while the image is open.
	wide bool
	// spreading means that the file is wide and may share blocks. Any write may then leave spare
	// blocks over others, so spare is everything.
	spreading bool
	sharers   int    // operations that are about to share blocks
	sharings  uint64 // counts them
}

// beginSpreading records that the file shares blocks from now on. No holder may have any of it for
// writing.
func (f *cowFork) beginSpreading() {
	if f.sharings++; f.wide {
		f.spreading = true
		f.spare.Add(protocol.Everywhere)
	}
}

// recordWrite records that whole blocks were written, which has used up their spare ones.
func (f *cowFork) recordWrite(blocks layout.Range) {
	if !f.spreading {
		f.spare.Remove(blocks)
	}
}

// recordFailure records that a write to r has failed. It may have got spare blocks first. The caller
// holds image.mu.
func (f *cowFork) recordFailure(r layout.Range) {
	if f.im.shares.Load() {
		f.spare.Add(r.Align(f.im.c.fs.BlockSize()))
	}
}

// writeBuffered is writeBufferedIgnoringFloor for a write that must leave the floor of the thick images.
func (im *image) writeBuffered(p []byte, off int64) error {
	blocks := layout.Range{Off: off, Len: int64(len(p))}.Align(im.c.fs.BlockSize())
	if err := im.c.reserve.CheckFloor(im.id); err != nil && im.needsSpace(blocks) {
		return err
	}
	return im.writeBufferedIgnoringFloor(p, off)
}

// writeBufferedIgnoringFloor is filesystem.WriteBuffered, which uses spare blocks up as any write does.
func (im *image) writeBufferedIgnoringFloor(p []byte, off int64) (err error) {
	blocks := layout.Range{Off: off, Len: int64(len(p))}.Align(im.c.fs.BlockSize())
	if err := im.preserveForWrite(blocks); err != nil {
		return err
	}
	im.mu.Lock()
	spare := im.fork.spare.Overlaps(blocks)
	im.mu.Unlock()
	if spare { // over a hole, XFS would take the rest of the block from a failed write's spare one
		if p, err = im.completeBlocks(p, off, blocks); err != nil {
			return err
		}
		off = blocks.Off
	}
	if err := im.load.recordBuffering(); err != nil {
		return err
	}
	if err := im.writeBufferedClaimed(p, off); err != nil {
		return err
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	im.fork.recordWrite(blocks)
	return nil
}

// completeBlocks returns what blocks hold once p is written at off, as far as the file then reaches.
func (im *image) completeBlocks(p []byte, off int64, blocks layout.Range) ([]byte, error) {
	present := blocks.Intersect(layout.Range{Len: im.size()})
	whole := make([]byte, max(present.Len, off+int64(len(p))-blocks.Off))
	if present.Len > 0 {
		if err := im.pread(whole[:present.Len], blocks.Off); err != nil {
			return nil, err
		}
	}
	copy(whole[off-blocks.Off:], p)
	return whole, nil
}

// warnOfHint tells the administrator why an image has become slow.
func (c *Coordinator) warnOfHint(path string) {
	c.opts.Log.Warn("an extent size hint slows writes while the image shares blocks; a revert removes it",
		"image", path)
}

// noticeSpreading warns of an image that has been opened and spreads, and checks whether it must.
func (f *cowFork) noticeSpreading() {
	if f.spreads() && !f.im.c.fs.AlwaysCopies() {
		f.im.c.warnOfHint(f.im.name())
		f.im.c.unshare.RecheckImage(lentImage{f.im}) // XFS may still be deleting the other owner of its blocks
	}
}

// maxClosedSpares bounds the ranges that are remembered of a closed image. Beyond it, all of the
// image counts as having spare blocks.
const maxClosedSpares = 1024

// keepSpares remembers the spare blocks of an image that has been closed. The caller holds NamesMu.
func (c *Coordinator) keepSpares(im *image) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.load.unassumeSpreading()
	spare := im.fork.spare
	if spare.IsEmpty() {
		delete(c.closedSpares, im.id)
		return
	}
	if spare.Len() > maxClosedSpares {
		spare.Add(protocol.Everywhere)
	}
	c.closedSpares[im.id] = spare
}

// prepareClosedResize must be called before a file that is not open gets a new size. XFS zeroes the
// rest of the block in which the shorter size ends, which is a copy on write if that is shared. The
// caller holds NamesMu.
func (c *Coordinator) prepareClosedResize(f *os.File, st protocol.Stat, size int64) error {
	if end := min(st.Size, size); end%c.fs.BlockSize() != 0 {
		last, err := filesystem.Extents(f, layout.Range{Off: end, Len: 1})
		if err != nil {
			return err
		}
		if slices.ContainsFunc(last, extent.IsShared) {
			var all extent.Set
			all.Add(protocol.Everywhere)
			c.closedSpares[st.ID] = all
		}
	}
	return c.fs.RecordReflinkFlag(f)
}

// prepareSharing must be called before XFS shares blocks of the image, and done after that, also on
// an error. From then on XFS buffers every write of a partial block anywhere in the file, so local
// holders must stop issuing them, and no holder may overwrite a wide file. It recalls nothing if
// that is so already.
func (f *cowFork) prepareSharing(ctx context.Context) (done func(), err error) {
	if f.im.readOnly || f.im.c.fs.Type() != filesystem.XFS {
		return func() {}, nil
	}
	f.im.mu.Lock()
	f.sharers++
	f.sharings++
	spreads := f.wide && !f.spreading
	f.im.mu.Unlock()
	done = func() {
		f.im.mu.Lock()
		defer f.im.mu.Unlock()
		f.sharers--
	}
	switch {
	case spreads && !errors.Is(f.im.c.fs.ProbeReflink(), ErrUnsupported):
		err = f.im.change(ctx, protocol.Everywhere, func() (effect.Kind, error) { return effect.Shared, nil })
	case !f.im.shares.Load():
		err = f.im.change(ctx, protocol.Everywhere, func() (effect.Kind, error) {
			f.im.shares.Store(true)
			return effect.None, nil
		})
	}
	return done, err
}

// spreads reports whether every write to the image is a first write.
func (f *cowFork) spreads() bool {
	f.im.mu.Lock()
	defer f.im.mu.Unlock()
	return f.spreading
}

// sharingStamp returns a number that changes when blocks may become shared. ok is false while they do.
func (f *cowFork) sharingStamp() (stamp uint64, ok bool) {
	f.im.mu.Lock()
	defer f.im.mu.Unlock()
	return f.sharings, f.sharers == 0 && !f.im.isCloned()
}

// checkSpreading ends the spreading of an image that shares no block any more. Each block is then
// written once more as a first write.
func (f *cowFork) checkSpreading(ctx context.Context) error {
	stamp, ok := f.sharingStamp()
	for off := int64(0); ok && off < f.im.size(); {
		window := layout.Range{Off: off, Len: sharingWindow}
		err := f.im.locks.withShared(ctx, window, func() error {
			extents, front, err := filesystem.FirstExtents(f.im.file, window, maxFrozenExtents)
			off, ok = front.End(), !slices.ContainsFunc(extents, extent.IsShared)
			return err
		})
		if err != nil {
			return err
		}
	}
	if !ok {
		return nil
	}
	if err := f.im.c.fs.CommitUnsharing(); err != nil {
		return err
	}
	return f.im.locks.freezeMapping(ctx, protocol.Everywhere, func() error { // earlier writes have been recorded
		f.im.mu.Lock()
		defer f.im.mu.Unlock()
		f.spreading = f.sharings != stamp
		return nil
	})
}

// open sets the fork up for an image that is being opened and has these extents. The caller holds
// NamesMu.
func (f *cowFork) open(extents []layout.Extent) (err error) {
	c := f.im.c
	if slices.ContainsFunc(extents, extent.IsWritten) {
		if err := c.fs.CommitUnsharing(); err != nil {
			return err
		}
	}
	if f.wide, err = c.fs.LimitCopyOnWrite(f.im.file); err != nil {
		return err
	}
	f.spare = c.closedSpares[f.im.id]
	if c.fs.AlwaysCopies() {
		f.wide, f.sharers = true, 1 // for good
	} else if !slices.ContainsFunc(extents, extent.IsShared) {
		return nil
	}
	f.beginSpreading()
	return c.fs.RecordReflinkFlag(f.im.file)
}
