package coordinator

import (
	"context"
	"errors"
	"os"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// extentsPerCheck bounds the extents that are read between two looks at the context and the term.
const extentsPerCheck = 4096

// readExtents is filesystem.FirstExtents for work that visits a whole file. It fails when ctx or the term has ended,
// since a handover and a node's next connection wait for calls.
func (c *Coordinator) readExtents(
	ctx context.Context, f *os.File, r layout.Range, limit int,
) (extents []layout.Extent, front layout.Range, err error) {
	extents, front, err = filesystem.FirstExtents(f, r, limit)
	c.fs.CrashPoint("extents visited")
	// A bad sector in one file's block map must not end the term at each look at the status.
	return extents, front, errors.Join(filesystem.AsReadError(err), c.term.checkActive(ctx))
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
