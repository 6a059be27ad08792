package catalog

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// OwnedBy describes the snapshots that would follow a rename of the image at p. The caller holds the
// namespace lock.
func (ss *SnapshotStore) OwnedBy(p string) (own []protocol.Snapshot, err error) {
	files, err := ss.filesAt(p)
	if err != nil {
		return nil, err
	}
	files = slices.DeleteFunc(files, func(f snapshotFile) bool { return f.Path != p || protocol.OwnerOf(f.Name).Base })
	if files, err = ss.withoutOrphans(files); err != nil {
		return nil, err
	}
	for _, f := range files {
		all, err := ss.List(f.Name)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(all, func(s protocol.Snapshot) bool { return s.Path == p })
		if i < 0 {
			return nil, fmt.Errorf("snapshot %s cannot be read: %w", f.Name, unix.EUCLEAN)
		}
		own = append(own, all[i])
	}
	return own, nil
}

// MoveIntoSnapshot makes the image m.Image at from the image p of a snapshot, which it makes if necessary.
// A crash may lose the file, but leaves no empty snapshot.
func (tr *Tree) MoveIntoSnapshot(m protocol.Meta, from, name, p string, taken time.Time) error {
	folder, err := tr.snapshots.folderOf(name)
	if err != nil {
		return err
	}
	to := path.Join(folder, p)
	done, err := tr.fs.IsAt(m.Image, to)
	if unlessAbsent(err) != nil {
		return err
	}
	if done {
		return errors.Join(tr.fs.SyncParent(to), tr.fs.SyncParent(folder))
	}
	source, err := tr.sourceFolder(protocol.Meta{Image: m.Image}, from)
	if err != nil {
		return err
	}
	_ = source.Close()
	others, err := tr.snapshots.listAll(name)
	switch {
	case errors.Is(err, unix.ENOENT):
		return tr.moveIntoNewSnapshot(m, from, folder, p, taken)
	case err != nil:
		return err
	case len(others) == 0 || others[0].Unfinished || others[0].Taken != taken.UnixNano():
		return fmt.Errorf("another snapshot of that name %w", filesystem.ErrExists)
	}
	defer tr.snapshots.listed.forget(name)
	err = tr.snapshots.moveSnapshotFile(from, to)
	if errors.Is(err, unix.EEXIST) || errors.Is(err, unix.ENOTDIR) {
		return fmt.Errorf("another image of that name %w in the snapshot", filesystem.ErrExists)
	}
	return err
}

func (tr *Tree) moveIntoNewSnapshot(m protocol.Meta, from, folder, p string, taken time.Time) error {
	staged := path.Join(StagingFolder, m.Key.String())
	if err := errors.Join(tr.fs.RemoveAll(staged), tr.fs.MkdirAll(staged)); err != nil {
		return err
	}
	f, err := tr.fs.OpenDir(staged)
	if err != nil {
		return err
	}
	err = errors.Join(SetKey(f, KeyAttribute, m.Key), SetTaken(f, taken, 0), filesystem.SyncFile(f), f.Close())
	if err == nil {
		err = tr.fs.RenameNew(from, path.Join(staged, p))
	}
	if err == nil {
		tr.fs.CrashPoint("file moved")
		err = tr.fs.RenameNew(staged, folder)
	}
	if err != nil {
		return errors.Join(err, tr.fs.RemoveAll(staged))
	}
	_ = tr.snapshots.RecordOrigins(path.Base(folder)) // the next mount tries again
	return nil
}
