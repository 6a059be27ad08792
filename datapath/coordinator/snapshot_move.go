package coordinator

import (
	"context"
	"errors"
	"time"

	"lunar/datapath/filesystem"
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
		if err := c.names.AwaitRemovable(ctx, from); err != nil {
			return err
		}
		defer c.reserve.ForAdopted(name, p)
		return c.vol.Tree.MoveIntoSnapshot(m, from, name, p, time.Unix(0, taken))
	})
}
