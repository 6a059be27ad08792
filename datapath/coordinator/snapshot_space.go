package coordinator

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// SnapshotSpace returns the bytes that deleting all the listed snapshots would free, and for each
// group those that deleting that group alone would. It reads the extents of all files. I/O goes on
// meanwhile, so the result is of no single instant.
func (c *Coordinator) SnapshotSpace(
	ctx context.Context, groups [][]protocol.Snapshot,
) (total int64, alone []int64, err error) {
	if err := c.term.enter(); err != nil {
		return 0, nil, err
	}
	defer c.exit(&err)
	live, err := c.fs.Walk(".")
	var images catalog.BlockSet
	for _, st := range live {
		if err == nil && !st.Unreadable() {
			f, openErr := c.fs.Open(st.Path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
			err = c.addBlocks(ctx, &images, f, st.Size, openErr)
		}
	}
	sets := make([]catalog.BlockSet, len(groups))
	for i, group := range groups {
		for _, s := range group {
			if err == nil {
				f, _, openErr := c.snapshots.OpenImage(s.Name, s.Path)
				err = c.addBlocks(ctx, &sets[i], f, s.Size, openErr)
			}
		}
	}
	if err != nil {
		return 0, nil, fmt.Errorf("measure snapshots: %w", err)
	}
	total, alone = catalog.BytesBeyond(images, sets)
	return total, alone, nil
}

// addBlocks adds the blocks of f and closes it. err is from opening it: it may just have been deleted.
func (c *Coordinator) addBlocks(ctx context.Context, to *catalog.BlockSet, f *os.File, size int64, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	return c.visitExtents(ctx, f, size, func(e layout.Extent) {
		if e.State != layout.Withheld {
			to.Add(layout.Range{Off: e.DevOff, Len: e.Len})
		}
	})
}

// exclusiveBytes returns how many bytes an image of a snapshot shares with no other file, or 0 if it
// cannot be read. It fails only when ctx or the term ends.
func (c *Coordinator) exclusiveBytes(ctx context.Context, s protocol.Snapshot) (n int64, err error) {
	f, _, err := c.snapshots.OpenImage(s.Name, s.Path)
	if err == nil {
		defer func() { _ = f.Close() }()
		err = c.visitExtents(ctx, f, s.Size, func(e layout.Extent) {
			if e.State == layout.Written || e.State == layout.Unwritten {
				n += e.Len
			}
		})
	}
	if err != nil {
		return 0, c.term.checkActive(ctx)
	}
	return n, nil
}
