package coordinator

import (
	"context"
	"errors"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// WriteBytes stores p at off, neither of which need be aligned. A write beyond the end grows the
// image, and the gap reads as zeroes. It is durable on return.
func (c *Coordinator) WriteBytes(ctx context.Context, call protocol.Call, p []byte, off int64) (err error) {
	im, err := c.enterIO(ctx, call)
	if err != nil {
		return err
	}
	defer c.term.Exit(&err)
	r := layout.Range{Off: off, Len: int64(len(p))}
	if err = im.checkWritable(); err == nil && (off < 0 || off > layout.MaxSize-r.Len) {
		err = ErrSize
	}
	if err == nil && r.Len > 0 {
		err = im.despiteSnapshots(ctx, r, false, func(ctx context.Context) error { return im.writeUnaligned(ctx, r, p) })
	}
	return im.explain(err, "write", off, len(p))
}

// writeUnaligned implements WriteBytes. An open image never shrinks, so a range that lies inside it
// now still does when the change runs.
func (im *image) writeUnaligned(ctx context.Context, r layout.Range, p []byte) error {
	wait := waitOf(ctx)
	if inside := r.Align(im.c.fs.BlockSize()).Intersect(layout.Range{Len: im.size()}); inside.Len > 0 {
		if err := im.forgetting.describeForgotten(ctx, wait, inside); err != nil {
			return err
		}
	}
	op := &protocol.Op{Range: im.pageRange(im.rangeToHold(r))}
	if r.End() > im.size() {
		op.Range, op.Resizes = im.tailRange(r.Off), true
	}
	return im.runInTime(ctx, wait, op, func() (effect.Kind, error) {
		if fills := !op.Resizes && op.Range != im.pageRange(r); fills {
			return im.writePartialBlocks(p, r, op.Range, true)
		}
		did := effect.None
		err := im.c.vol.Unsealed(im.id, func() (err error) {
			did, err = im.writeThroughCache(r, p)
			return err
		})
		return did, err
	})
}

// writeThroughCache durably writes p to r, whose pages the caller has exclusively. If it fails, the size stays as it was.
func (im *image) writeThroughCache(r layout.Range, p []byte) (effect.Kind, error) {
	size := im.size()
	err := im.writeBuffered(p, r.Off)
	if err == nil {
		err = im.writer.commit()
	}
	if err == nil {
		return effect.Committed, nil
	}
	if r.End() > size { // the volume or device is full; part of p may be there
		err = errors.Join(err, im.giveUp(im.tailRange(size), func() error { return im.file.Truncate(size) }))
	}
	return effect.Remapped, err
}

// tailRange returns the range that a resize, or an extending write at off, must hold. It includes
// the page with the old end, whose remainder the file system zeroes in the page cache.
func (im *image) tailRange(off int64) layout.Range {
	from := min(off, im.size()) / im.c.fs.PageSize() * im.c.fs.PageSize()
	return layout.Range{Off: from, Len: layout.MaxSize - from}
}
