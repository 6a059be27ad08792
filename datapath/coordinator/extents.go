package coordinator

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// extentsPerCheck bounds the extents that are read between two looks at the context and the term.
const extentsPerCheck = 4096

// countExtents sets s.Extents from the inode of f, without reading its extent map. A layout would not do: it joins the
// extents of a range that is withheld, as after a snapshot. ext4 has no such count, and no snapshots.
func (c *Coordinator) countExtents(f *os.File, s *protocol.Stat) {
	if c.fs.Type() == filesystem.XFS {
		s.Extents, _ = filesystem.MappedExtents(f) // 0 means unknown
	}
}

// countListedExtents is countExtents for an entry of a list. It leaves closed images out, which may be very many.
func (c *Coordinator) countListedExtents(s *protocol.Stat) {
	if !c.images.isOpen(s.ID) {
		return
	}
	if f, st, err := c.fs.OpenFile(s.Path, unix.O_RDONLY); err == nil {
		if st.ID == s.ID {
			c.countExtents(f, s)
		}
		_ = f.Close()
	}
}

// loadExtentMap is awaitExtentMap for work that only reads f, and that must not end the term if f alone is damaged.
func (c *Coordinator) loadExtentMap(ctx context.Context, f *os.File) error {
	return filesystem.AsReadError(c.awaitExtentMap(ctx, f))
}

// readExtents is filesystem.FirstExtents for work that visits a whole file. It fails when ctx or the term has ended,
// since a handover and a node's next connection wait for calls.
func (c *Coordinator) readExtents(
	ctx context.Context, f *os.File, r layout.Range, limit int,
) (extents []layout.Extent, front layout.Range, err error) {
	extents, front, err = filesystem.FirstExtents(f, r, limit)
	c.fs.CrashPoint("extents visited")
	// A bad sector in one file's block map must not end the term at each look at the status.
	return extents, front, errors.Join(filesystem.AsReadError(err), c.term.CheckActive(ctx))
}

// visitExtents calls visit for each extent of a file, in order.
func (c *Coordinator) visitExtents(ctx context.Context, f *os.File, size int64, visit func(layout.Extent)) error {
	return c.visitPages(ctx, f, size, extentsPerCheck, func(page []layout.Extent) error {
		for _, e := range page {
			visit(e)
		}
		return nil
	})
}

// visitPages passes the extents of a file to visit, up to limit at a time, until visit returns an error.
func (c *Coordinator) visitPages(
	ctx context.Context, f *os.File, size int64, limit int, visit func([]layout.Extent) error,
) error {
	for rest := (layout.Range{Len: size}); rest.Len > 0; {
		extents, front, err := c.readExtents(ctx, f, rest, limit)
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
