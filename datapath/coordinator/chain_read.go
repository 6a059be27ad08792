package coordinator

import (
	"context"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/uring"
)

// readView reads r of a stub's content. It holds no range, since the view may have to wait for an extent map.
func (im *image) readView(ctx context.Context, r layout.Range, p []byte) error {
	if im.sectorAligned(r) && filesystem.IsAligned(p) {
		return im.view.ReadAt(ctx, p, r.Off)
	}
	blocks := r.Align(int64(im.c.dev.LogicalBlock))
	whole := filesystem.AlignedBuffer(int(blocks.Len))
	if err := im.view.ReadAt(ctx, whole, blocks.Off); err != nil {
		return err
	}
	copy(p, whole[r.Off-blocks.Off:])
	return nil
}

// locate reports whether a lane can do the transfer as far as the image's view is concerned, which may be nil.
func (f *activeTransfer) locate(view *chain.View) (ok bool) {
	if view == nil {
		return true
	}
	f.source, ok = view.Locate(f.rangeOp.Range)
	f.io.Sibling = f.source.File()
	return ok
}

// endViewRead follows a transfer's I/O. It returns false if the buffer may lack the content of the image's view.
func (f *activeTransfer) endViewRead() bool {
	if f.io.Code == uring.Nop {
		clear(f.t.Buf)
	}
	return f.im.view == nil || f.source.Confirm()
}

// releaseSource does not block. The volume stays mounted until the source's file is closed.
func (f *activeTransfer) releaseSource() {
	if f.im.view == nil {
		return
	}
	source, term := f.source, f.im.c.term
	f.source, f.io.Sibling = chain.Source{}, nil
	if !source.TryRelease() {
		term.Extend()
		go func() {
			defer term.Leave()
			source.Release()
		}()
	}
}

// These bound the extents that one answer of mappedInView joins. A hole may stand for hundreds of unwritten extents.
const (
	maxMappedInView = 1024
	maxHolesInView  = 16
)

// mappedInView is protocol.Mapped for a stub's content.
func (im *image) mappedInView(ctx context.Context, off int64) (mapped bool, n int64, err error) {
	at, end := off/layout.Sector*layout.Sector, layout.Sectors(im.view.Size())
	for i := 0; i < maxMappedInView && (mapped || i < maxHolesInView) && at < end; i++ {
		e, err := im.view.Extent(ctx, layout.Range{Off: at, Len: end - at})
		if err != nil {
			return true, 0, err
		}
		if i > 0 && mapped == e.State.Zero() {
			break
		}
		mapped = !e.State.Zero()
		at = e.End()
	}
	return mapped, at - off, nil
}
