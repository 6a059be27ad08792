package coordinator

import (
	"context"
	"errors"
	"os"
	"time"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/protocol"
)

// CopySnapshot makes a snapshot named to with the images that the snapshot from has. It pauses no
// I/O.
func (c *Coordinator) CopySnapshot(ctx context.Context, m protocol.Meta, from, to string) error {
	if err := protocol.CheckSnapshotName(from); err != nil {
		return err
	}
	s := &snapshotBuilder{c: c, m: m, name: to, early: c.answersEarly(), copies: true}
	return c.vol.ChangeSnapshot(ctx, m, to, "copy of "+from, func() error {
		if made, err := s.prepare(ctx); made || err != nil {
			return err
		}
		if original := c.unfinished.named(from); original != nil {
			return c.vol.RepeatAfter(func() error { return c.finishSnapshot(ctx, original) })
		}
		all, err := c.vol.Snapshots.ListWhole(from)
		if err != nil {
			return err
		}
		var paths []string
		for _, one := range all {
			paths, s.taken = append(paths, one.Path), time.Unix(0, one.Taken)
		}
		original := func(p string) (*os.File, protocol.Stat, error) {
			f, st, err := c.vol.Snapshots.OpenImage(from, p)
			if err != nil {
				return nil, st, err
			}
			isStub, err := c.vol.Chains.IsStub(f)
			if !isStub && err == nil {
				err = errors.Join(reflink.CheckComplete(f), catalog.CheckVerified(f))
			}
			if err != nil {
				return nil, st, errors.Join(err, f.Close())
			}
			return f, st, nil
		}
		if err := s.take(ctx, paths, original); err != nil {
			return err
		}
		protocol.ReportLongWork(ctx)
		return s.conclude()
	})
}
