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

// A snapshot whose blocks are not all shared yet lies in unfinishedFolder, which older releases empty
// when they mount. Each of its files has a hard link to its source in sourceFolder, so that the
// source may be renamed or deleted, and bears incompleteAttribute until it has all blocks.
const (
	unfinishedFolder    = StagingFolder + "/unfinished"  // NAME/PATH
	sourceFolder        = unfinishedFolder + "/.sources" // by the ID of the snapshot's file
	incompleteAttribute = "trusted.lunar.incomplete"
)

// snapshotFolders lists where a snapshot can be. It moves only towards the end of this list, so a search in this order
// does not miss it on its way.
var snapshotFolders = []string{unfinishedFolder, chainedFolder, SnapshotFolder}

func sourceLink(target protocol.ImageID) string {
	return fmt.Sprintf("%s/%016x", sourceFolder, uint64(target))
}

// linkOf returns the present path of the link that KeepSource has made.
func (ss *SnapshotStore) linkOf(target protocol.ImageID) string {
	if ss.hiddenSources[target] {
		return sourceLink(target) + hiddenSuffix
	}
	return sourceLink(target)
}

// DisplayPath returns the name that users know for the file at a path of the file system.
func DisplayPath(p string) string {
	switch path.Dir(p) {
	case sourceFolder:
		return "the image of an unfinished snapshot"
	case filesystem.TrashFolder:
		return "a deleted file"
	}
	if strings.HasPrefix(p, chain.Folder+"/") {
		return "a file of copy-before-write snapshots"
	}
	for _, folder := range snapshotFolders {
		if rest, ok := strings.CutPrefix(p, folder+"/"); ok {
			name, image, _ := strings.Cut(rest, "/")
			return image + "@" + name
		}
	}
	return p
}

// KeepSource records that the snapshot's file target, whose ID is id, is to become a clone of source.
func (ss *SnapshotStore) KeepSource(source, target *os.File, id protocol.ImageID) error {
	if err := SetIncomplete(target); err != nil {
		return err
	}
	folder, err := ss.fs.OpenParent(sourceLink(id), true)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	return ss.fs.Unsealed(source, func() error {
		return unix.Linkat(unix.AT_FDCWD, filesystem.ProcPath(source), int(folder.Fd()), path.Base(sourceLink(id)),
			unix.AT_SYMLINK_FOLLOW)
	})
}

// OpenUnfinished opens an image of an unfinished snapshot for its clone.
func (ss *SnapshotStore) OpenUnfinished(name, p string) (*os.File, protocol.Stat, error) {
	return ss.fs.OpenFile(path.Join(unfinishedFolder, name, p), unix.O_RDWR)
}

// OpenSource opens what KeepSource has kept for a snapshot's file. Nothing else uses the store yet.
func (ss *SnapshotStore) OpenSource(target protocol.ImageID) (*os.File, error) {
	f, _, err := ss.fs.OpenFile(sourceLink(target), unix.O_RDONLY)
	if errors.Is(err, os.ErrNotExist) {
		f, _, err = ss.fs.OpenFile(sourceLink(target)+hiddenSuffix, unix.O_RDONLY)
		ss.hiddenSources[target] = err == nil
	}
	return f, err
}

// ReleaseSource undoes KeepSource, if that is necessary. It is durable with the next commit.
func (ss *SnapshotStore) ReleaseSource(target protocol.ImageID) error {
	return ss.releaseLink(ss.linkOf(target))
}

func (ss *SnapshotStore) releaseLink(link string) error {
	if ss.holdsAllSources || ss.heldSources[link] {
		return nil
	}
	_ = ss.forgetSeal(link) // a seal without its link is never read
	return ss.fs.RemoveAll(link)
}

// RescueSources passes each source that has no other name to rescue. If that fails, or the source cannot be examined,
// its links stay for the rest of this mount. Nothing else uses the store yet.
func (ss *SnapshotStore) RescueSources(rescue func(*os.File) error) error {
	names, failure := ss.fs.Names(sourceFolder)
	ss.holdsAllSources = failure != nil
	ss.heldSources = map[string]bool{}
	links := map[protocol.ImageID]int{}
	for _, name := range names {
		link := path.Join(sourceFolder, name)
		if err := ss.rescueSource(link, links, rescue); err != nil {
			failure = errors.Join(failure, err)
			ss.heldSources[link] = true // one link keeps the file
		}
	}
	return failure
}

// rescueSource counts link among the links of its file, and rescues the file if those are all its names.
func (ss *SnapshotStore) rescueSource(link string, links map[protocol.ImageID]int, rescue func(*os.File) error) error {
	f, err := ss.fs.Open(link, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	st, err := filesystem.DescribeAt(f, "", link)
	if err != nil {
		return err
	}
	links[st.ID]++
	names := int(st.Links) - links[st.ID]
	if names == 1 { // a chain would take this link for the image's name in turn
		switch base, err := ss.fs.IsAt(st.ID, chain.BasePath(st.ID)); {
		case unlessAbsent(err) != nil:
			return err
		case base:
			names--
		}
	}
	if names > 0 {
		return nil
	}
	return ss.fs.Unsealed(f, func() error { return rescue(f) })
}

// ReleaseOtherSources releases the sources of all files but these.
func (ss *SnapshotStore) ReleaseOtherSources(targets []protocol.ImageID) error {
	needed := map[string]bool{}
	for _, id := range targets {
		needed[ss.linkOf(id)] = true
	}
	names, err := ss.fs.Names(sourceFolder)
	for _, name := range names {
		if link := path.Join(sourceFolder, name); !needed[link] {
			err = errors.Join(err, ss.releaseLink(link))
		}
	}
	return err
}

// SetIncomplete records that a snapshot's file lacks blocks.
func SetIncomplete(f *os.File) error {
	if err := unix.Fsetxattr(int(f.Fd()), incompleteAttribute, nil, 0); err != nil {
		return fmt.Errorf("set %s: %w", incompleteAttribute, err)
	}
	return nil
}

// SetComplete records that a snapshot's file has all its blocks. It is durable with the next commit.
func (ss *SnapshotStore) SetComplete(f *os.File) error {
	reason, err := whyUnverified(f)
	if err != nil {
		return err
	}
	if reason != "" { // Until 0.10: release 0.8 refuses a file that has the attribute, and would take any other for good.
		return unix.Fsetxattr(int(f.Fd()), incompleteAttribute, []byte("no"), 0)
	}
	if err := filesystem.RemoveXattr(f, incompleteAttribute); err != nil && !errors.Is(err, unix.ENODATA) {
		return fmt.Errorf("remove %s: %w", incompleteAttribute, err)
	}
	return nil
}

// IsComplete reports whether a snapshot's file has all its blocks.
func IsComplete(f *os.File) (bool, error) {
	n, err := filesystem.GetXattr(f, incompleteAttribute, nil)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return true, nil
	}
	return err == nil && n > 0, err // see SetComplete
}

// Announce durably makes the staging folder the unfinished snapshot of that name.
func (ss *SnapshotStore) Announce(staged, name string) error {
	return ss.fs.RenameNew(staged, path.Join(unfinishedFolder, name))
}

// AnnounceChained durably makes the staging folder, which has only stubs, the snapshot of that name.
func (ss *SnapshotStore) AnnounceChained(staged, name string) error {
	return ss.fs.RenameNew(staged, path.Join(chainedFolder, name))
}

// CorrectHold repeats SetTaken for the snapshot whose folder has the ID set. It is durable with the next commit.
func (ss *SnapshotStore) CorrectHold(name string, set protocol.ImageID, at time.Time, hold time.Duration) error {
	p, err := ss.folderOf(name)
	if err != nil {
		return err
	}
	folder, err := ss.fs.OpenDir(p)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if st, err := filesystem.StatAt(int(folder.Fd()), "", p); err != nil || st.ID != set {
		return cmp.Or(err, filesystem.ErrNotFound)
	}
	defer ss.listed.forget(name)
	return SetTaken(folder, at, hold)
}

// Publish durably moves a snapshot, all of whose files are complete or stubs, among the finished snapshots of its kind.
func (ss *SnapshotStore) Publish(name string, hasStubs bool) error {
	to := path.Join(SnapshotFolder, name)
	if hasStubs {
		to = path.Join(chainedFolder, name)
	}
	from, err := ss.folderOf(name)
	if err != nil {
		return err
	}
	if from == to { // an earlier try may have failed to commit its rename
		return ss.fs.SyncParent(to)
	}
	defer ss.listed.forget(name)
	return ss.fs.WithReserve(func() error { return ss.fs.RenameNew(from, to) })
}

// UnfinishedNames lists the unfinished snapshots.
func (ss *SnapshotStore) UnfinishedNames() ([]string, error) {
	names, err := ss.fs.Names(unfinishedFolder)
	return slices.DeleteFunc(names, func(name string) bool { return protocol.CheckSnapshotName(name) != nil }), err
}

// ChainedNames lists the finished snapshots that have stubs, or had them until a conversion.
func (ss *SnapshotStore) ChainedNames() ([]string, error) { return ss.fs.Names(chainedFolder) }

// Names lists all snapshots, sorted.
func (ss *SnapshotStore) Names() ([]string, error) {
	unfinished, unfinishedErr := ss.UnfinishedNames() // in the order of snapshotFolders
	chained, chainedErr := ss.ChainedNames()
	if err := errors.Join(unfinishedErr, chainedErr); err != nil {
		return nil, err
	}
	finished, err := ss.fs.Names(SnapshotFolder)
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(unfinished, chained, finished)))), err
}

// folderOf returns the folder in which a snapshot is, or that of a finished one if there is none.
// Without the namespace lock, a snapshot may leave its folder at any time.
func (ss *SnapshotStore) folderOf(name string) (string, error) {
	for _, folder := range snapshotFolders[:len(snapshotFolders)-1] {
		at := path.Join(folder, name)
		f, err := ss.fs.Open(at, unix.O_PATH|unix.O_DIRECTORY, 0)
		if err == nil {
			return at, f.Close()
		}
		if !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ENOTDIR) {
			return "", err
		}
	}
	return path.Join(SnapshotFolder, name), nil
}

// inFolderOf calls read with a snapshot's folder, and again if the snapshot has left that meanwhile.
func (ss *SnapshotStore) inFolderOf(name string, read func(folder string) error) error {
	before, err := ss.folderOf(name)
	if err != nil {
		return err
	}
	for range snapshotFolders {
		if err = read(before); path.Dir(before) == SnapshotFolder {
			break
		}
		after, afterErr := ss.folderOf(name)
		if afterErr != nil {
			return afterErr
		}
		if after == before {
			break
		}
		before = after
	}
	return err
}
