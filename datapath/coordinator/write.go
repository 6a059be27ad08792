package coordinator

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Write stores p at off of an image and does not retain p. The data is durable on return if fua is
// set; changes to the mapping always are. Like every change of data it is subject to ctx's
// protocol.Limit, and to maxRemoteWait if the call names its node.
func (c *Coordinator) Write(ctx context.Context, call protocol.Call, p []byte, off int64, fua bool) (err error) {
	im, err := c.enterIO(ctx, call)
	if err != nil {
		return err
	}
	defer c.term.Exit(&err)
	r := layout.Range{Off: off, Len: int64(len(p))}
	if err = errors.Join(im.checkWritable(), im.checkRange(r)); err == nil && r.Len > 0 {
		remote := call.Once.Node != ""
		write := func(ctx context.Context) error { return im.write(ctx, r, p, fua, remote) }
		if err = im.despiteSnapshots(ctx, r, remote, write); err == nil {
			im.remote.recordDemand(call, r)
		}
	}
	return im.explain(err, "write", off, len(p))
}

// writeMode says how a write reaches the image's file.
type writeMode uint8

const (
	writeInPlace      writeMode = iota // overwrites unshared blocks
	writeBatched                       // whole blocks that need allocation
	writeAfterRecall                   // after a recall of remote holders' grants and of all delegations
	writePartial                       // partial blocks, which XFS would buffer
	writeAfterLoading                  // its range is not loaded yet
	writeAfterClaims                   // in place, once no node holds delegations of an earlier term
)

// chooseMode returns the mode for a write of r. The caller holds mu, and r at least shared.
func (im *image) chooseMode(r layout.Range) writeMode {
	unit := im.writeUnit()
	switch {
	case (r.Off|r.Len)&(unit-1) == 0 && im.layout.Is(r, layout.State.Writable) && !im.table.Delegated(r):
		if im.c.term.HasOldDelegations() {
			return writeAfterClaims
		}
		return writeInPlace
	case im.load.isDue(protocol.Regions(r)):
		return writeAfterLoading
	case (r.Off|r.Len)&(im.c.fs.BlockSize()-1) != 0:
		return writePartial
	case im.table.Granted(r) || im.table.Delegated(protocol.Regions(r)):
		return writeAfterRecall
	}
	im.remote.regions.record(r, time.Now())
	im.addresses.forget(r)
	return writeBatched
}

func (im *image) write(ctx context.Context, r layout.Range, p []byte, fua, remote bool) error {
	wait := waitOf(ctx).shortenedFor(remote)
	if err := im.forgetting.describeForgotten(ctx, wait, r); err != nil {
		return err
	}
	return im.writeByMode(ctx, wait, r, p, fua, remote)
}

func (im *image) writeByMode(ctx context.Context, wait changeWait, r layout.Range, p []byte, fua, remote bool) error {
	partial := (r.Off|r.Len)&(im.c.fs.BlockSize()-1) != 0
	for {
		var mode writeMode
		made := false
		held := im.rangeToHold(r)
		if pages := im.pageRange(held); partial && im.places.has(pages) { // sharing would wait for that lock
			return im.runInTime(ctx, wait, &protocol.Op{Range: pages}, func() (effect.Kind, error) {
				return im.writePartialBlocks(p, r, pages, fua)
			})
		}
		err := im.locks.withShared(ctx, held, func() error {
			im.mu.Lock()
			mode = im.chooseMode(r)
			im.mu.Unlock()
			switch {
			case wait.over():
				return errWriteWaited
			case mode == writeInPlace:
				made = true
				return im.writes.track(ctx, r, func() error { return im.overwriteInTime(wait, p, r.Off, held, fua) })
			case mode == writeBatched && im.c.term.BarrierPassed():
				made = true
				write := func() error { return im.writer.writeInTime(waitOf(ctx), p, r.Off, held) }
				return im.writes.track(ctx, r, write)
			}
			return nil
		})
		switch {
		case err != nil || made:
			return err
		case mode == writeAfterLoading:
			if err := im.load.require(ctx, r); err != nil {
				return err
			}
			continue
		case mode == writeAfterClaims:
			if err := im.c.term.AwaitOldDelegations(ctx); err != nil {
				return err
			}
			continue
		case mode == writePartial:
			held = im.pageRange(held)
			return im.changeInTime(ctx, remote, held, func() (effect.Kind, error) {
				return im.writePartialBlocks(p, r, held, fua)
			})
		}
		if err := im.c.term.AwaitBarrier(ctx); err != nil {
			return err
		}
		if err := im.remote.recall(ctx, r); err != nil {
			return err
		}
	}
}

// overwriteInTime is overwrite for a caller that only shares held, so that a newer write may overtake this one during
// the save. It fails with errWriteWaited if wait is over by then.
func (im *image) overwriteInTime(wait changeWait, p []byte, off int64, held layout.Range, fua bool) error {
	if err := im.saver.saveAndGrant(held); err != nil {
		return err
	}
	if wait.over() {
		return errWriteWaited
	}
	return im.overwrite(p, off, fua)
}

// overwrite writes p at off, where the blocks are written and unshared.
func (im *image) overwrite(p []byte, off int64, fua bool) error {
	if err := im.saver.save(layout.Range{Off: off, Len: int64(len(p))}); err != nil {
		return err
	}
	if !filesystem.IsAligned(p) {
		p = filesystem.AlignedCopy(p)
	}
	return errors.Join(filesystem.WriteFull(im.fd(), p, off, fua), filesystem.CheckRunning(im.file))
}

// writeExclusive writes p to r. The caller has held, which has the pages of r, exclusively.
func (im *image) writeExclusive(p []byte, r, held layout.Range, fua bool) (effect.Kind, error) {
	im.mu.Lock()
	mode := im.chooseMode(r)
	im.mu.Unlock()
	switch mode {
	case writeInPlace:
		return effect.None, im.overwrite(p, r.Off, fua)
	case writePartial:
		return im.writePartialBlocks(p, r, held, fua)
	}
	return effect.None, im.writer.writeAndCommit(p, r.Off, held)
}

// writePartialBlocks writes p to an unaligned r. The caller has held, which has the pages of r,
// exclusively. Blocks are read, modified and written back whole, which needs no commit if they are
// unshared.
func (im *image) writePartialBlocks(p []byte, r, held layout.Range, fua bool) (effect.Kind, error) {
	blocks := r.Align(im.c.fs.BlockSize())
	inPlace := im.currentLayout().Is(blocks, layout.State.Writable)
	if blocks.End() > im.size() || !inPlace {
		im.remote.recordAllocation(r)
	}
	if blocks.End() > im.size() {
		return effect.Remapped, im.writeBuffered(p, r.Off)
	}
	whole := filesystem.AlignedBuffer(int(blocks.Len))
	if err := im.pread(whole, blocks.Off); err != nil { // r may be about to replace a bad sector
		if err := im.readAround(whole, blocks.Off, r); err != nil {
			return effect.None, err
		}
	} else if !inPlace && held == im.pageRange(r) { // there is no unit to fill
		return effect.Remapped, im.writeBuffered(p, r.Off)
	}
	copy(whole[r.Off-blocks.Off:], p)
	if inPlace {
		return effect.None, im.overwrite(whole, blocks.Off, fua)
	}
	return effect.None, im.writer.writeAndCommit(whole, blocks.Off, held)
}

// readAround fills p, which begins at off, except for the range r within it.
func (im *image) readAround(p []byte, off int64, r layout.Range) error {
	if head := p[:r.Off-off]; len(head) > 0 {
		if err := im.pread(head, off); err != nil {
			return err
		}
	}
	if tail := p[r.End()-off:]; len(tail) > 0 {
		return im.pread(tail, r.End())
	}
	return nil
}

// pageRange widens r to whole pages, which a change must hold if it may use the page cache.
func (im *image) pageRange(r layout.Range) layout.Range { return r.Align(im.c.fs.PageSize()) }

// dropCache evicts the clean pages of r. They would become stale when another node writes those
// blocks, and a buffered write nearby would write them back.
func (im *image) dropCache(r layout.Range) {
	r = im.pageRange(r)
	_ = unix.Fadvise(im.fd(), r.Off, r.Len, unix.FADV_DONTNEED)
}
