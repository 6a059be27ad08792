package coordinator

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Create makes an image, and the folders above it. It appears whole or not at all, also after a
// crash, and is durable on return.
func (c *Coordinator) Create(ctx context.Context, m protocol.Meta, p string, o protocol.CreateOptions) (err error) {
	if err := checkSizeLimits(o.Size); err != nil {
		return catalog.Explain(p, "create", err)
	}
	if unit := max(512, int64(c.dev.LogicalBlock)); o.Size%unit != 0 {
		return catalog.Explain(p, "create", fmt.Errorf("%w: %d: give a multiple of %d", ErrSize, o.Size, unit))
	}
	if err := filesystem.CheckPath(p); err != nil {
		return err
	}
	if err := c.term.EnterEpoch(m.Epoch); err != nil {
		return catalog.Explain(p, "create", err)
	}
	defer c.term.Exit(&err)
	// The namespace is locked late: writing zeroes may take minutes, and the file has no name until
	// then.
	locked := false
	defer func() {
		if locked {
			c.vol.NamesMu.Unlock()
		}
	}()
	shape := func(f *os.File) error {
		err := c.fs.Provision(f, o, func() error { return c.term.CheckActive(ctx) })
		c.vol.NamesMu.Lock()
		locked = true
		if err != nil {
			return err
		}
		return c.awaitOrphans(ctx, p)
	}
	return catalog.Explain(p, "create", c.vol.Once(m, func() error { return c.vol.Tree.BuildImage(m, p, shape) }))
}

// Delete removes an image permanently. It returns ErrInUse while the image is open.
func (c *Coordinator) Delete(ctx context.Context, m protocol.Meta, p string) error {
	return c.changeSource(ctx, m, p, "delete", func() error {
		if err := c.awaitRemovable(ctx, p); err != nil {
			return err
		}
		defer c.unshare.recheck(nil) // it may have shared blocks with an open image
		return c.vol.Tree.Unlink(m, p)
	})
}

// Rename gives an image another path on the same volume. It returns ErrInUse while it is open,
// ErrExists when the new path is taken. It also puts a recovered image back.
func (c *Coordinator) Rename(ctx context.Context, m protocol.Meta, from, to string) error {
	if err := filesystem.CheckPath(to); err != nil {
		return err
	}
	return c.changeSource(ctx, m, from, "rename to "+to, func() error {
		if filesystem.IsRecovered(from) {
			return c.putBack(ctx, m, from, to)
		}
		if err := c.departures.CheckNoTransit(from); err != nil {
			return err
		}
		if err := c.awaitRenamable(ctx, from, to); err != nil {
			return err
		}
		return c.renamed(to, c.vol.Tree.Rename(m, from, to))
	})
}

// Clone makes a new image that shares the blocks of another, as they are at this moment; the other
// may be open. ErrUnsupported where the file system cannot (ext4).
func (c *Coordinator) Clone(ctx context.Context, m protocol.Meta, from, to string) error {
	if err := filesystem.CheckPath(to); err != nil {
		return err
	}
	return c.changeSource(ctx, m, from, "clone to "+to, func() error {
		if err := c.departures.AwaitSeals(ctx, from); err != nil {
			return err
		}
		f, st, err := c.openSettled(from)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if err := c.maps.Require(ctx, f); err != nil {
			return err
		}
		begun := false
		err = c.vol.Tree.BuildImage(m, to, func(target *os.File) error {
			cloned, err := c.reserve.ForClone(from, to)
			if err != nil {
				return err
			}
			defer cloned()
			begun = true
			if err := c.cloneFile(ctx, f, target); err != nil {
				return err
			}
			return c.awaitOrphans(c.term.Ctx, to) //nolint:contextcheck // a clone goes on if its caller gives up
		})
		if err != nil && begun { // only now is the target deleted
			c.unshare.recheckFile(st.ID)
		}
		return err
	})
}

// List describes every image on the volume: each regular file, in the order of their paths.
func (c *Coordinator) List(_ context.Context) (_ []protocol.Stat, err error) {
	if err := c.term.Enter(); err != nil {
		return nil, err
	}
	defer c.term.Exit(&err)
	found, err := c.fs.Walk(".")
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	hidden := c.departures.FilesInTransit()
	found = slices.DeleteFunc(found, func(f protocol.Stat) bool { return slices.Contains(hidden, f.ID) })
	slices.SortFunc(found, func(a, b protocol.Stat) int { return strings.Compare(a.Path, b.Path) })
	for i := range found {
		c.images.addOpenStats(&found[i])
		c.countListedExtents(&found[i])
	}
	return found, nil
}

// Stat describes one image.
func (c *Coordinator) Stat(_ context.Context, p string) (s protocol.Stat, err error) {
	err = c.vol.WithNamesLocked(p, "show", func() error {
		f, st, err := c.openSettled(p)
		if err != nil {
			return err
		}
		if s = st; s.Used == c.fs.BlockSize() {
			if extents, err := filesystem.Extents(f, layout.Range{Len: s.Size}); err == nil && !slices.ContainsFunc(extents, isAllocated) {
				s.Used = 0 // ext4 counts the block of the extended attributes
			}
		}
		c.images.addOpenStats(&s)
		c.vol.CountExtents(f, &s)
		return f.Close()
	})
	return s, err
}

func isAllocated(e layout.Extent) bool { return e.State != layout.Hole }
