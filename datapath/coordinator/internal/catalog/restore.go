package catalog

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A repair moves the content of a damaged folder to lost+found. The files and folders that belong in the hidden folder
// have their origins, and go back before anything else uses the volume. The origin of a snapshot or of its file is its
// protocol.SnapshotPath, in whichever folder the snapshot is.

// maxLostEntries bounds the search in lost+found.
const maxLostEntries = 1 << 20

// lostEntry is an entry of lost+found that belongs in the hidden folder.
type lostEntry struct{ at, origin string }

// RestoreHiddenFiles moves the entries of lost+found that belong in the hidden folder back. It replaces and deletes no
// file, so an entry whose place is taken stays where it is, unless it has stubs. It restores all that it can before it
// returns an error, and can be repeated after a crash.
func (ss *SnapshotStore) RestoreHiddenFiles() error {
	budget := maxLostEntries
	lost, failure := ss.findHidden(filesystem.LostAndFound, nil, &budget)
	if failure != nil {
		failure = fmt.Errorf("search %s: %w", filesystem.LostAndFound, failure)
	}
	slices.SortFunc(lost, func(a, b lostEntry) int { return cmp.Compare(a.origin, b.origin) }) // a folder before its content
	for _, e := range lost {
		if err := ss.fs.WithReserve(func() error { return ss.restore(e) }); err != nil {
			failure = fmt.Errorf("move %s back to %s: %w", e.at, e.origin, err)
		}
		for at := path.Dir(e.at); at != filesystem.LostAndFound && ss.fs.Remove(at, unix.AT_REMOVEDIR) == nil; {
			at = path.Dir(at)
		}
	}
	return failure
}

// findHidden appends the entries below dir that belong in the hidden folder. It goes on after an entry's error.
func (ss *SnapshotStore) findHidden(dir string, lost []lostEntry, budget *int) (_ []lostEntry, failure error) {
	names, err := ss.fs.Names(dir)
	if err != nil {
		return lost, unlessAbsent(err) // it is no folder
	}
	if *budget -= len(names); *budget < 0 {
		return lost, fmt.Errorf("more than %d entries: %w", maxLostEntries, filesystem.ErrUnsupported)
	}
	for _, name := range names {
		at := path.Join(dir, name)
		origin, err := ss.originOf(at)
		if belongsInHiddenFolder(origin) {
			lost = append(lost, lostEntry{at, origin})
		} else if err == nil {
			lost, err = ss.findHidden(at, lost, budget)
		}
		failure = cmp.Or(failure, err)
	}
	return lost, failure
}

func (ss *SnapshotStore) originOf(p string) (string, error) {
	f, err := ss.fs.Open(p, unix.O_PATH, 0)
	if err != nil {
		return "", unlessAbsent(err)
	}
	defer func() { _ = f.Close() }()
	return filesystem.Origin(f)
}

// belongsInHiddenFolder excludes the content of the staging folder, because each mount deletes that, and a file that
// was made there may have become an image since. Only the trash gives its origin to a file, when it begins to free it.
func belongsInHiddenFolder(origin string) bool {
	staged := strings.HasPrefix(origin, StagingFolder+"/") && path.Dir(origin) != filesystem.TrashFolder
	return path.Clean(origin) == origin && !staged && strings.HasPrefix(origin+"/", filesystem.HiddenFolder+"/")
}

func (ss *SnapshotStore) restore(e lostEntry) error {
	if rest, ok := strings.CutPrefix(e.origin, SnapshotFolder+"/"); ok {
		name, image, _ := strings.Cut(rest, "/")
		if err := ss.restoreSnapshot(e.at, name, image); err != nil {
			return err
		}
		return ss.restoreUnderNewName(e.at, image)
	}
	stale, err := chain.IsStaleLayer(ss.fs, e.origin)
	if err != nil {
		return err
	}
	if stale {
		return ss.leaveForGood(e)
	}
	return ss.moveBack(e.at, e.origin)
}

// leaveForGood gives an entry an origin to which nothing returns, and which no recovered image has.
func (ss *SnapshotStore) leaveForGood(e lostEntry) error {
	return ss.setOrigin(e.at, path.Join(StagingFolder, e.origin))
}

func (ss *SnapshotStore) setOrigin(p, origin string) error {
	return ss.fs.WithFile(p, unix.O_PATH, func(f *os.File) error { return filesystem.SetOrigin(f, origin) })
}

// restoreUnderNewName makes a snapshot of the stubs that are still at from. They keep their layers, and could otherwise
// be neither read nor deleted.
func (ss *SnapshotStore) restoreUnderNewName(from, image string) error {
	files, err := ss.fs.FilesAt(from)
	if err != nil || len(files) == 0 {
		return err
	}
	if home, err := ss.folderFor(files); home != chainedFolder {
		return err
	}
	return ss.restoreSnapshot(from, chain.RecoveredName(files[0].ID), image)
}

// moveBack renames an entry, unless its place is taken. One of the fixed folders is merged with its successor.
func (ss *SnapshotStore) moveBack(from, to string) error {
	err := ss.fs.RenameNew(from, to)
	if !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.ENOTDIR) {
		return err
	}
	if !filesystem.IsFixedFolder(to) {
		return nil
	}
	names, err := ss.fs.Names(from)
	if err != nil {
		return unlessAbsent(err)
	}
	for _, name := range names {
		if err := ss.moveBack(path.Join(from, name), path.Join(to, name)); err != nil {
			return err
		}
	}
	_ = ss.fs.Remove(from, unix.AT_REMOVEDIR) // unless something is left
	return nil
}

// restoreSnapshot moves back a snapshot's folder, or its file of one image.
func (ss *SnapshotStore) restoreSnapshot(from, name, image string) error {
	if protocol.CheckSnapshotName(name) != nil {
		return nil
	}
	defer ss.listed.forget(name)
	folder, err := ss.folderOf(name)
	if err != nil {
		return err
	}
	files, err := ss.fs.FilesAt(from)
	if err != nil || len(files) == 0 {
		return err
	}
	home, err := ss.folderFor(files)
	if err != nil {
		return err
	}
	existing, err := ss.fs.OpenDir(folder)
	switch {
	case err == nil:
		_ = existing.Close()
		if image == "" || home == unfinishedFolder && path.Dir(folder) != home {
			return nil
		}
		if path.Dir(folder) == SnapshotFolder && home == chainedFolder {
			return nil // a later snapshot has the name
		}
		return ss.moveBack(from, path.Join(folder, image))
	case !errors.Is(err, unix.ENOENT):
		return err
	case image == "":
		return ss.moveBack(from, path.Join(home, name))
	}
	if home == SnapshotFolder {
		home = chainedFolder // stubs may follow, and plain files may be anywhere
	}
	if err := ss.makeSnapshotFolder(path.Join(home, name), files[0]); err != nil {
		return err
	}
	return ss.moveBack(from, path.Join(home, name, image))
}

// folderFor returns the folder for a snapshot with these files.
func (ss *SnapshotStore) folderFor(files []protocol.Stat) (string, error) {
	home := SnapshotFolder
	for _, file := range files {
		f, err := ss.fs.Open(file.Path, unix.O_PATH, 0)
		if err != nil {
			return "", err
		}
		isStub, stubErr := chain.HasStubAttribute(f)
		complete, err := IsComplete(f)
		if err := errors.Join(stubErr, err, f.Close()); err != nil {
			return "", err
		}
		if isStub {
			home = chainedFolder
		} else if !complete {
			return unfinishedFolder, nil
		}
	}
	return home, nil
}

// makeSnapshotFolder replaces a lost folder. The snapshot's time is that of one of its files.
func (ss *SnapshotStore) makeSnapshotFolder(at string, file protocol.Stat) error {
	if err := ss.fs.MkdirAll(at); err != nil {
		return err
	}
	folder, err := ss.fs.OpenDir(at)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	taken, err := birthTime(int(ss.fs.Root().Fd()), file.Path)
	if err != nil {
		return err
	}
	if err := SetTaken(folder, taken, 0); err != nil {
		return err
	}
	return SetSnapshotOrigin(folder, path.Base(at), "")
}

func birthTime(folder int, name string) (time.Time, error) {
	var st unix.Statx_t
	err := unix.Statx(folder, name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH, unix.STATX_BTIME, &st)
	return time.Unix(st.Btime.Sec, int64(st.Btime.Nsec)), err
}

// SetSnapshotOrigin records that f is the file of an image in a snapshot, or the snapshot's folder if image is empty.
func SetSnapshotOrigin(f *os.File, name, image string) error {
	return filesystem.SetOrigin(f, path.Join(SnapshotFolder, name, image))
}

// RecordOrigins gives a snapshot's files and then its folder their origins, unless the folder has one. The caller holds
// the namespace lock.
func (ss *SnapshotStore) RecordOrigins(name string) error {
	folder, err := ss.folderOf(name)
	if err != nil {
		return err
	}
	if origin, err := ss.originOf(folder); origin != "" || err != nil {
		return err
	}
	files, err := ss.fs.Walk(folder)
	if err != nil {
		return err
	}
	for _, file := range files {
		if err := ss.recordOrigin(file.Path); err != nil {
			return err
		}
	}
	return ss.recordOrigin(folder)
}

// recordOrigin records the origin of the entry at p, which lies in one of the snapshotFolders.
func (ss *SnapshotStore) recordOrigin(p string) error {
	for _, folder := range snapshotFolders {
		if rest, ok := strings.CutPrefix(p, folder+"/"); ok {
			return ss.setOrigin(p, path.Join(SnapshotFolder, rest))
		}
	}
	return ss.setOrigin(p, p)
}

// StubFolders lists the folders in which stubs can be.
func StubFolders() []string { return []string{unfinishedFolder, chainedFolder} }
