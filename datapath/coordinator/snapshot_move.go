package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// OwnSnapshots describes the snapshots of the image at p, but none of an earlier image there, of a backup or
// of a replica. It leaves Exclusive at 0, and fails if one cannot be read.
func (c *Coordinator) OwnSnapshots(_ context.Context, p string) (all []protocol.Snapshot, err error) {
	err = c.vol.WithNamesLocked(p, "list the snapshots", func() error {
		all, err = c.vol.Snapshots.OwnedBy(p)
		all = c.vol.ExaminePoints(all)
		return err
	})
	return all, err
}

// AdoptSnapshot makes the image at from, which must be m.Image and not be open, the image p of the snapshot
// name. It returns ErrExists if a snapshot of that name has an image p, or was not taken at that time.
func (c *Coordinator) AdoptSnapshot(ctx context.Context, m protocol.Meta, from, name, p string, taken int64) error {
	if err := errors.Join(filesystem.CheckPath(from), filesystem.CheckPath(p)); err != nil {
		return err
	}
	return c.vol.ChangeSnapshot(ctx, m, name, "adopt "+p, func() error {
		if err := c.awaitRemovable(ctx, from); err != nil {
			return err
		}
		defer c.reserveForAdopted(name, p)
		return c.vol.Tree.MoveIntoSnapshot(m, from, name, p, time.Unix(0, taken))
	})
}

// FileRef names an image, or by its protocol.SnapshotPath an image of a snapshot.
type FileRef struct {
	Path string
	ID   protocol.ImageID
}

// FindData returns the parts of ranges in which a file may have bytes other than zero, in order. Each part begins with
// such a byte. Unlike Compare, it uses neither FIEMAP nor a layout, so it can check a copy that was made by them.
func (c *Coordinator) FindData(
	ctx context.Context, file FileRef, ranges []layout.Range,
) (found []layout.Range, err error) {
	if err := c.term.Enter(); err != nil {
		return nil, err
	}
	defer c.term.Exit(&err)
	v, err := c.fileVersion(file, false)(ctx)
	if err != nil {
		return nil, err
	}
	defer v.close()
	if err := v.awaitMap(ctx); err != nil {
		return nil, err
	}
	active := func() error { return c.term.CheckActive(ctx) }
	for _, r := range ranges {
		for r.Len > 0 {
			data, err := v.findData(ctx, r)
			if err != nil {
				return nil, catalog.Explain(file.Path, "compare", errors.Join(filesystem.AsReadError(err), active()))
			}
			if data.Len == 0 {
				break
			}
			found = append(found, data)
			r = layout.Range{Off: data.End(), Len: r.End() - data.End()}
		}
	}
	return found, nil
}

// AllowForResize corrects Changes for a base of another size, which its reader cuts or fills with zeroes. The
// sector in which the shorter file ends always counts.
func (m *SnapshotMap) AllowForResize(size, baseSize int64) {
	if size == baseSize {
		return
	}
	var changes []Change
	add := func(all []Change, from, to int64) {
		for _, c := range all {
			if c.Range = c.Intersect(layout.Range{Off: from, Len: to - from}); c.Len > 0 {
				changes = append(changes, c)
			}
		}
	}
	common := min(size, baseSize)
	before, after := common-common%layout.Sector, layout.Sectors(common)
	add(m.Changes, 0, before)
	add([]Change{{Range: layout.Range{Len: after}}}, before, after)
	add(m.Data, after, layout.MaxSize)
	m.Changes = slices.Clip(changes)
}
