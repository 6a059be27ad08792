package mounted

import (
	"context"
	"errors"
	"os"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// ExtentsPerCheck bounds the extents that are read between two looks at the context and the term.
const ExtentsPerCheck = 4096

// CountExtents sets s.Extents from the inode of f, without reading its extent map. A layout would not do: it joins the
// extents of a range that is withheld, as after a snapshot. ext4 has no such count, and no snapshots.
func (v *Volume) CountExtents(f *os.File, s *protocol.Stat) {
	if v.FS.Type() == filesystem.XFS {
		s.Extents, _ = filesystem.MappedExtents(f) // 0 means unknown
	}
}

// ReadExtents is filesystem.FirstExtents for work that visits a whole file. It fails when ctx or the term has ended,
// since a handover and a node's next connection wait for calls.
func (v *Volume) ReadExtents(
	ctx context.Context, f *os.File, r layout.Range, limit int,
) (extents []layout.Extent, front layout.Range, err error) {
	extents, front, err = filesystem.FirstExtents(f, r, limit)
	v.FS.CrashPoint("extents visited")
	// A bad sector in one file's block map must not end the term at each look at the status.
	return extents, front, errors.Join(filesystem.AsReadError(err), v.Term.CheckActive(ctx))
}

// VisitExtents calls visit for each extent of a file, in order.
func (v *Volume) VisitExtents(ctx context.Context, f *os.File, size int64, visit func(layout.Extent)) error {
	return v.VisitPages(ctx, f, size, ExtentsPerCheck, func(page []layout.Extent) error {
		for _, e := range page {
			visit(e)
		}
		return nil
	})
}

// VisitPages passes the extents of a file to visit, up to limit at a time, until visit returns an error.
func (v *Volume) VisitPages(
	ctx context.Context, f *os.File, size int64, limit int, visit func([]layout.Extent) error,
) error {
	for rest := (layout.Range{Len: size}); rest.Len > 0; {
		extents, front, err := v.ReadExtents(ctx, f, rest, limit)
		if err == nil {
			err = visit(extents)
		}
		if err != nil {
			return err
		}
		rest = layout.Range{Off: front.End(), Len: rest.Len - front.Len}
	}
	return nil
}
