package coordinator

import (
	"context"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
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
