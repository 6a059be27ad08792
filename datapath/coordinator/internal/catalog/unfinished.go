package catalog

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A snapshot whose blocks are not all shared yet lies in unfinishedFolder, which older releases empty
// when they mount. Each of its files has a hard link to its source in sourceFolder, so that the
// source may be renamed or deleted, and bears incompleteAttribute until it has all blocks.
const (
	unfinishedFolder    = StagingFolder + "/unfinished"  // NAME/PATH
	sourceFolder        = unfinishedFolder + "/.sources" // by the ID of the snapshot's file
	incompleteAttribute = "trusted.lunar.incomplete"
)

func sourceLink(target protocol.ImageID) string {
	return fmt.Sprintf("%s/%016x", sourceFolder, uint64(target))
}

// DisplayPath returns the name that users know for the file at a path of the file system.
func DisplayPath(p string) string {
	switch path.Dir(p) {
	case sourceFolder:
		return "the image of an unfinished snapshot"
	case filesystem.TrashFolder:
		return "a deleted file"
	}
	for _, folder := range []string{SnapshotFolder, unfinishedFolder} {
		if rest, ok := strings.CutPrefix(p, folder+"/"); ok {
			name, image, _ := strings.Cut(rest, "/")
			return image + "@" + name
		}
	}
	return p
}

// KeepSource records that the snapshot's file target, whose ID is id, is to become a clone of source.
func (ss *SnapshotStore) KeepSource(source, target *os.File, id protocol.ImageID) error {
	if err := unix.Fsetxattr(int(target.Fd()), incompleteAttribute, nil, 0); err != nil {
		return fmt.Errorf("set %s: %w", incompleteAttribute, err)
	}
	folder, err := ss.fs.OpenParent(sourceLink(id), true)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	return unix.Linkat(unix.AT_FDCWD, filesystem.ProcPath(source), int(folder.Fd()), path.Base(sourceLink(id)),
		unix.AT_SYMLINK_FOLLOW)
}

// OpenUnfinished opens an image of an unfinished snapshot for its clone.
func (ss *SnapshotStore) OpenUnfinished(name, p string) (*os.File, protocol.Stat, error) {
	return ss.fs.OpenFile(path.Join(unfinishedFolder, name, p), unix.O_RDWR)
}

// OpenSource opens what KeepSource has kept for a snapshot's file.
func (ss *SnapshotStore) OpenSource(target protocol.ImageID) (*os.File, error) {
	f, _, err := ss.fs.OpenFile(sourceLink(target), unix.O_RDONLY)
	return f, err
}

// ReleaseSource undoes KeepSource, if that is necessary. It is durable with the next commit.
func (ss *SnapshotStore) ReleaseSource(target protocol.ImageID) error {
	return ss.fs.RemoveAll(sourceLink(target))
}

// ReleaseOtherSources releases the sources of all files but these.
func (ss *SnapshotStore) ReleaseOtherSources(targets []protocol.ImageID) error {
	needed := map[string]bool{}
	for _, id := range targets {
		needed[sourceLink(id)] = true
	}
	names, err := ss.fs.Names(sourceFolder)
	for _, name := range names {
		if link := path.Join(sourceFolder, name); !needed[link] {
			err = errors.Join(err, ss.fs.RemoveAll(link))
		}
	}
	return err
}

// SetComplete records that a snapshot's file has all its blocks. It is durable with the next commit.
func (ss *SnapshotStore) SetComplete(f *os.File) error {
	if err := filesystem.RemoveXattr(f, incompleteAttribute); err != nil && !errors.Is(err, unix.ENODATA) {
		return fmt.Errorf("remove %s: %w", incompleteAttribute, err)
	}
	return nil
}

// IsComplete reports whether a snapshot's file has all its blocks.
func IsComplete(f *os.File) (bool, error) {
	_, err := filesystem.GetXattr(f, incompleteAttribute, nil)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return true, nil
	}
	return false, err
}

// Announce durably makes the staging folder the unfinished snapshot of that name.
func (ss *SnapshotStore) Announce(staged, name string) error {
	return ss.fs.RenameNew(staged, path.Join(unfinishedFolder, name))
}

// CorrectHold repeats SetTaken for an unfinished snapshot. It is durable with the next commit.
func (ss *SnapshotStore) CorrectHold(name string, at time.Time, hold time.Duration) error {
	folder, err := ss.fs.OpenDir(path.Join(unfinishedFolder, name))
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	return SetTaken(folder, at, hold)
}

// Publish durably makes an unfinished snapshot, all of whose files are complete, a finished one.
func (ss *SnapshotStore) Publish(name string) error {
	from, err := ss.folderOf(name)
	if to := path.Join(SnapshotFolder, name); err == nil && from != to {
		err = ss.fs.WithReserve(func() error { return ss.fs.RenameNew(from, to) })
	}
	return err
}

// UnfinishedNames lists the unfinished snapshots.
func (ss *SnapshotStore) UnfinishedNames() ([]string, error) {
	names, err := ss.fs.Names(unfinishedFolder)
	return slices.DeleteFunc(names, func(name string) bool { return protocol.CheckSnapshotName(name) != nil }), err
}

// Names lists all snapshots, sorted.
func (ss *SnapshotStore) Names() ([]string, error) {
	unfinished, err := ss.UnfinishedNames() // first, so that none is missed on its way
	if err != nil {
		return nil, err
	}
	finished, err := ss.fs.Names(SnapshotFolder)
	return slices.Compact(slices.Sorted(slices.Values(append(unfinished, finished...)))), err
}

// folderOf returns the folder in which a snapshot is, or that of a finished one if there is none.
// Without the namespace lock, an unfinished snapshot may leave its folder at any time.
func (ss *SnapshotStore) folderOf(name string) (string, error) {
	at := path.Join(unfinishedFolder, name)
	f, err := ss.fs.Open(at, unix.O_PATH|unix.O_DIRECTORY, 0)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return path.Join(SnapshotFolder, name), nil
	}
	if err != nil {
		return "", err
	}
	return at, f.Close()
}

// inFolderOf calls read with a snapshot's folder, and again if the snapshot has left that meanwhile.
func (ss *SnapshotStore) inFolderOf(name string, read func(folder string) error) error {
	before, err := ss.folderOf(name)
	if err != nil {
		return err
	}
	if err = read(before); path.Dir(before) == SnapshotFolder {
		return err
	}
	if after, afterErr := ss.folderOf(name); afterErr != nil {
		return afterErr
	} else if after != before {
		return read(after)
	}
	return err
}
