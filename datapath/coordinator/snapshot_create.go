package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Snapshot takes a named snapshot of the images at paths at one instant, once per key of m. Their
// I/O pauses on all nodes; hold is the time from the first recall to the last grant. Foreseeable
// failures pause nothing. The snapshot is complete and durable on return, and absent after an
// error.
//
// It returns ErrUnsupported if the file system cannot share blocks, ErrNoSpace if too little is
// free for later writes, ErrRecall if a node did not return an image in time, ErrExists or
// ErrNotFound.
func (c *Coordinator) Snapshot(ctx context.Context, m protocol.Meta, name string, paths []string) (hold time.Duration, err error) {
	if err := checkSnapshotPaths(paths); err != nil {
		return 0, explainOf("snapshot "+name, "create", err)
	}
	err = c.changeSnapshot(ctx, m, name, "create", func() error {
		hold, err = c.takeSnapshot(ctx, m, name, paths)
		return err
	})
	return hold, err
}

// checkSnapshotPaths validates the list of a snapshot's images.
func checkSnapshotPaths(paths []string) error {
	if len(paths) == 0 || len(paths) > protocol.MaxSnapshotImages {
		return fmt.Errorf("of %d images: %w: name 1 to %d", len(paths), unix.EINVAL, protocol.MaxSnapshotImages)
	}
	sorted := slices.Sorted(slices.Values(paths))
	for i, p := range sorted {
		if err := filesystem.CheckPath(p); err != nil {
			return err
		}
		if i > 0 && p == sorted[i-1] {
			return fmt.Errorf("image %s is named twice: %w", p, unix.EINVAL)
		}
	}
	return nil
}

// changeSnapshot is changeImage for a snapshot.
func (c *Coordinator) changeSnapshot(ctx context.Context, m protocol.Meta, name, operation string, fn func() error) error {
	what := "snapshot " + name
	if err := protocol.CheckSnapshotName(name); err != nil {
		return explainOf(what, operation, err)
	}
	if err := c.gate.wait(ctx, name); err != nil {
		return explainOf(what, operation, err)
	}
	return c.changeAndExplain(ctx, m, what, operation, fn)
}

// snapshotBuilder makes one snapshot. It puts all files in a staging folder and renames that last.
type snapshotBuilder struct {
	c      *Coordinator
	m      protocol.Meta
	folder string // the folder
	images []*snapshotImage
	taken  time.Time
	paused time.Duration
}

// snapshotImage is one image of a snapshot that is being made.
type snapshotImage struct {
	path           string
	source, target *os.File
	im             *image     // nil unless it is open
	clone          *liveClone // of an open image, for the first of its names
}

func (c *Coordinator) takeSnapshot(ctx context.Context, m protocol.Meta, name string, paths []string) (hold time.Duration, err error) {
	if made, hold, err := c.snapshots.AlreadyTaken(m, name); made || err != nil {
		return hold, err
	}
	if err := c.snapshots.CheckSpace(); err != nil {
		return 0, err
	}
	s := &snapshotBuilder{c: c, m: m, folder: path.Join(catalog.StagingFolder, m.Key.String())}
	defer func() {
		s.close()
		if err != nil && !c.down.Load() {
			s.discard()
		}
	}()
	if err := s.begin(paths); err != nil {
		return 0, err
	}
	c.fs.CrashPoint("files made")
	if err := s.take(ctx); err != nil {
		return 0, err
	}
	c.fs.CrashPoint("taken")
	if err := s.publish(name); err != nil {
		return 0, err
	}
	c.opts.Log.Info("snapshot taken", "name", name, "images", len(paths), "hold", s.paused)
	return s.paused, nil
}

// begin makes the staging folder, with an empty file for each image.
func (s *snapshotBuilder) begin(paths []string) error {
	if err := errors.Join(s.c.fs.RemoveAll(s.folder), s.c.fs.MkdirAll(catalog.SnapshotFolder), s.c.fs.MkdirAll(s.folder)); err != nil {
		return err
	}
	for _, p := range paths {
		m := &snapshotImage{path: p}
		s.images = append(s.images, m)
		if err := s.open(m); err != nil {
			return explain(p, "open", err)
		}
	}
	return s.c.fs.ProbeReflink() // before any I/O is paused
}

func (s *snapshotBuilder) open(m *snapshotImage) error {
	f, st, err := s.c.fs.OpenImage(m.path)
	if err != nil {
		return err
	}
	m.source, m.im = f, s.c.images.find(st.ID)
	at := path.Join(s.folder, m.path)
	folder, err := s.c.fs.OpenParent(at, true)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	m.target, err = s.c.fs.Open(at, unix.O_CREAT|unix.O_EXCL|unix.O_RDWR|unix.O_DIRECT, 0o600)
	return err
}

// discard removes a snapshot that has failed. Its images get their blocks back for writing.
func (s *snapshotBuilder) discard() {
	_ = s.c.fs.RemoveAll(s.folder) // the next mount removes any rest
	for _, m := range s.images {
		if m.clone != nil {
			s.c.unshare.recheckImage(m.im)
		}
	}
}

func (s *snapshotBuilder) close() {
	for _, m := range s.images {
		if m.clone != nil {
			m.clone.stop()
		}
		for _, f := range []*os.File{m.source, m.target} {
			if f != nil {
				_ = f.Close()
			}
		}
	}
}

// publish makes the snapshot durable and then names it atomically.
func (s *snapshotBuilder) publish(name string) error {
	for _, m := range s.images {
		if err := filesystem.SyncFile(m.target); err != nil {
			return explain(m.path, "commit", err)
		}
	}
	folder, err := s.c.fs.Open(s.folder, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if err := errors.Join(catalog.SetKey(folder, catalog.KeyAttribute, s.m.Key),
		catalog.SetTaken(folder, s.taken, s.paused), s.c.fs.Sync(), filesystem.SyncFile(folder)); err != nil {
		return err
	}
	s.c.fs.CrashPoint("set durable")
	return s.c.fs.RenameNew(s.folder, path.Join(catalog.SnapshotFolder, name))
}
