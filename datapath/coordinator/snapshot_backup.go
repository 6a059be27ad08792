package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// CopySnapshot makes a snapshot named to with the images that the snapshot from has. It pauses no
// I/O.
func (c *Coordinator) CopySnapshot(ctx context.Context, m protocol.Meta, from, to string) error {
	if err := protocol.CheckSnapshotName(from); err != nil {
		return err
	}
	s := &snapshotBuilder{c: c, m: m, name: to, early: c.answersEarly()}
	return c.changeSnapshot(ctx, m, to, "copy of "+from, func() error {
		if made, err := s.prepare(ctx); made || err != nil {
			return err
		}
		if original := c.unfinished.named(from); original != nil {
			return c.repeatAfter(func() error { return c.finishSnapshot(ctx, original) })
		}
		all, err := c.snapshots.ListWhole(from)
		if err != nil {
			return err
		}
		var paths []string
		for _, one := range all {
			paths, s.taken = append(paths, one.Path), time.Unix(0, one.Taken)
		}
		original := func(p string) (*os.File, protocol.Stat, error) {
			f, st, err := c.snapshots.OpenImage(from, p)
			if err != nil {
				return nil, st, err
			}
			if err := checkComplete(f); err != nil {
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

// SnapshotMap tells a backup what to read of an image in a snapshot.
type SnapshotMap struct {
	Data    []Change // everything else reads as zeroes
	Changes []Change // since the base
}

// MapSnapshot maps an image of a snapshot, and compares it with base unless that has no Name. The
// two may have different paths. It uses their Name, Path and ID, and returns ErrNotFound if one has
// been moved or deleted.
func (c *Coordinator) MapSnapshot(ctx context.Context, image, base protocol.Snapshot) (out SnapshotMap, err error) {
	if err := c.term.enter(); err != nil {
		return out, err
	}
	defer c.exit(&err)
	after, err := c.snapshotLayout(ctx, image)
	if err != nil {
		return out, err
	}
	before, err := layout.New(after.Size(), nil)
	if err != nil {
		return out, err
	}
	if out.Data = changesBetween(before, after); base.Name == "" {
		return out, nil
	}
	if before, err = c.snapshotLayout(ctx, base); err == nil {
		out.Changes = changesBetween(before, after)
	}
	return out, err
}

// snapshotLayout finishes an image of a snapshot and maps it. It uses Name, Path, and ID unless that is 0.
func (c *Coordinator) snapshotLayout(ctx context.Context, s protocol.Snapshot) (*layout.Layout, error) {
	f, st, err := c.snapshots.OpenImage(s.Name, s.Path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	if s.ID != 0 && st.ID != s.ID {
		return nil, fmt.Errorf("snapshot %s of image %s: %w: another file has that name now", s.Name, s.Path, ErrNotFound)
	}
	if err := c.completeFile(ctx, f, st.ID); err != nil {
		return nil, explain(s.Path, "compare", err)
	}
	l, err := c.comparableLayout(ctx, f, s.Path, st.Size)
	if err != nil {
		return nil, err
	}
	return l, explain(s.Path, "compare", c.confirmHoles(ctx, f, l))
}

// confirmHoles checks all that the layout of an unchanging file shows as zeroes. Backups and replicas skip or discard
// those ranges, and later delete the older copies that still have the data.
func (c *Coordinator) confirmHoles(ctx context.Context, f *os.File, l *layout.Layout) error {
	var holes []layout.Range
	for e := range l.All() {
		if e.State.Zero() {
			holes = appendRun(holes, e.Range())
		}
	}
	for _, hole := range holes {
		if err := errors.Join(filesystem.AsReadError(c.fs.ConfirmZeroes(f, hole)), c.term.checkActive(ctx)); err != nil {
			return err
		}
	}
	return nil
}
