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

// SnapshotStore finds, lists, moves and deletes the snapshots in the volume's hidden folder.
// Callers of methods that change something hold the namespace lock.
type SnapshotStore struct {
	// CheckNotAwaited refuses paths that a recovered image other than except has lost. It may be nil.
	CheckNotAwaited func(paths []string, except protocol.ImageID) error

	fs      *filesystem.Mount
	isOpen  func(protocol.ImageID) bool
	deleted func([]protocol.Snapshot)
	listed  listCache
	seals   sourceSeals

	heldSources     map[string]bool // links that are not released; see RescueSources
	holdsAllSources bool
	hiddenSources   map[protocol.ImageID]bool // by target; see hideSource; changes only while the volume is opened
}

// NewSnapshotStore returns the store of a mount. isOpen reports whether a node has an image open.
// deleted is called with the snapshots that Remove has tried to delete.
func NewSnapshotStore(fs *filesystem.Mount, isOpen func(protocol.ImageID) bool, deleted func([]protocol.Snapshot)) *SnapshotStore {
	ss := &SnapshotStore{fs: fs, isOpen: isOpen, deleted: deleted}
	ss.seals.sourceOf = map[protocol.ImageID]protocol.ImageID{}
	ss.seals.changes = map[protocol.ImageID]int{}
	ss.hiddenSources = map[protocol.ImageID]bool{}
	return ss
}

// Folders within the volume's hidden folder.
const (
	SnapshotFolder = filesystem.HiddenFolder + "/snapshots" // NAME/PATH
	// The same for snapshots with stubs of package chain, which nobody must take for their images' content.
	chainedFolder = chain.StubFolder
	// half made or half removed; emptied at each mount, but for unfinishedFolder and ReserveFile
	StagingFolder = filesystem.StagingFolder
	// ReserveFile holds space for thick images. Release 0.8 cannot use that space, and frees it with the staging folder.
	ReserveFile = StagingFolder + "/snapshot-reserve"
)

// takenAttribute, on a snapshot's folder, holds when it was taken (since 1970) and how long I/O was
// paused, both in nanoseconds.
const takenAttribute = "trusted.lunar.taken"

// SetTaken records on a snapshot's folder when it was taken and how long I/O was paused.
func SetTaken(folder *os.File, at time.Time, hold time.Duration) error {
	text := fmt.Sprintf("%d %d", at.UnixNano(), hold)
	if err := unix.Fsetxattr(int(folder.Fd()), takenAttribute, []byte(text), 0); err != nil {
		return fmt.Errorf("set %s: %w", takenAttribute, err)
	}
	return nil
}

func takenAt(folder *os.File) (at int64, hold time.Duration, err error) {
	buf := make([]byte, 64)
	n, err := filesystem.GetXattr(folder, takenAttribute, buf)
	if errors.Is(err, unix.ENODATA) { // a repair has dropped the attribute
		born, err := birthTime(int(folder.Fd()), "")
		return born.UnixNano(), 0, err
	}
	if err == nil {
		_, err = fmt.Sscanf(string(buf[:n]), "%d %d", &at, &hold)
	}
	if err != nil {
		return 0, 0, fmt.Errorf("read %s: %w", takenAttribute, err)
	}
	return at, hold, nil
}

// Bounds of the free space that a snapshot requires, since later writes need new blocks.
const (
	minSpare = 16 << 20
	maxSpare = 1 << 30
)

// CheckSpace refuses a snapshot if later writes would find no free blocks.
func (ss *SnapshotStore) CheckSpace() error {
	size, free, err := ss.fs.Space()
	if err != nil {
		return err
	}
	if want := min(maxSpare, max(minSpare, size/100)); free < want {
		return fmt.Errorf("%w: %d bytes are free, and writes after a snapshot need blocks of their own: free %d: "+
			"delete images, or enlarge the LUN and run `lunarctl volume grow`",
			filesystem.ErrNoSpace, free, want)
	}
	return nil
}

// AlreadyTaken reports whether an earlier try of m took the snapshot. It returns ErrExists if
// another call did.
func (ss *SnapshotStore) AlreadyTaken(m protocol.Meta, name string) (made bool, hold time.Duration, err error) {
	at, err := ss.folderOf(name)
	if err != nil {
		return false, 0, err
	}
	folder, err := ss.fs.OpenDir(at)
	if errors.Is(err, unix.ENOENT) {
		return false, 0, nil
	}
	if err != nil {
		return false, 0, err
	}
	defer func() { _ = folder.Close() }()
	if made, err := madeBy(folder, m.Key); !made {
		return false, 0, cmp.Or(err, filesystem.ErrExists)
	}
	_, hold, err = takenAt(folder)
	return true, hold, errors.Join(err, filesystem.SyncFile(folder), ss.fs.SyncParent(at))
}

// CleanUp removes snapshots that a crash left without a name or half removed, and completes an
// interrupted rename.
func (ss *SnapshotStore) CleanUp() error {
	renameErr := ss.FinishRename()
	names, err := ss.fs.Names(StagingFolder)
	err = errors.Join(renameErr, err)
	for _, name := range names {
		if at := path.Join(StagingFolder, name); at != filesystem.TrashFolder && at != unfinishedFolder &&
			at != ReserveFile {
			err = errors.Join(err, ss.fs.RemoveAll(at))
		}
	}
	return err
}

// List describes the images of one snapshot, sorted by path, without Exclusive. It leaves out those whose inodes
// cannot be read.
func (ss *SnapshotStore) List(name string) ([]protocol.Snapshot, error) {
	all, err := ss.listAll(name)
	return slices.DeleteFunc(all, isUnreadable), err
}

// ListWhole is like List, but fails if an image cannot be read.
func (ss *SnapshotStore) ListWhole(name string) ([]protocol.Snapshot, error) {
	return ss.ListPart(name, "")
}

// ListPart is ListWhole for only the image p, unless p is empty.
func (ss *SnapshotStore) ListPart(name, p string) ([]protocol.Snapshot, error) {
	all, err := ss.listAll(name)
	all = slices.DeleteFunc(all, func(s protocol.Snapshot) bool { return p != "" && s.Path != p })
	if i := slices.IndexFunc(all, isUnreadable); i >= 0 && err == nil {
		err = fmt.Errorf("snapshot %s of image %s cannot be read", name, all[i].Path)
	}
	return all, err
}

// listAll is List with the images that cannot be read, which have no ID.
func (ss *SnapshotStore) listAll(name string) (all []protocol.Snapshot, err error) {
	all, removals := ss.listed.get(name)
	if all != nil {
		return all, nil
	}
	err = ss.inFolderOf(name, func(folder string) (err error) {
		all, err = ss.listFolder(folder)
		return err
	})
	if err == nil {
		ss.listed.offer(all, removals)
	}
	return all, err
}

func (ss *SnapshotStore) listFolder(at string) (all []protocol.Snapshot, err error) {
	name := path.Base(at)
	folder, err := ss.fs.Open(at, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = folder.Close() }()
	taken, hold, err := takenAt(folder)
	if err != nil {
		return nil, err
	}
	st, err := filesystem.StatAt(int(folder.Fd()), "", at)
	if err != nil {
		return nil, err
	}
	doubt, err := whyUnverified(folder)
	if err != nil {
		return nil, err
	}
	files, err := ss.fs.Walk(at)
	for _, f := range files {
		p := strings.TrimPrefix(f.Path, at+"/")
		s := protocol.Snapshot{Name: name, Path: p, ID: f.ID, Set: st.ID, Size: f.Size, Taken: taken, Hold: int64(hold)}
		s.Unfinished = path.Dir(at) == unfinishedFolder
		s.CopyBeforeWrite = path.Dir(at) == chainedFolder // or converted already: the caller finds that out
		if doubt != "" {
			if own, err := ss.whyUnverifiedAt(f.Path); own != "" || err != nil {
				s.Damaged = cmp.Or(own, doubt)
				s.Unverified = true
			}
		}
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b protocol.Snapshot) int { return strings.Compare(a.Path, b.Path) })
	return all, err
}

// OpenImage opens one image of a snapshot for reading. It may lack blocks: see IsComplete.
func (ss *SnapshotStore) OpenImage(name, p string) (f *os.File, st protocol.Stat, err error) {
	if err := errors.Join(protocol.CheckSnapshotName(name), filesystem.CheckPath(p)); err != nil {
		return nil, protocol.Stat{}, err
	}
	for _, folder := range snapshotFolders {
		if f, st, err = ss.fs.OpenFile(path.Join(folder, name, p), unix.O_RDONLY); !errors.Is(err, os.ErrNotExist) {
			break
		}
	}
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("snapshot %s of image %s: %w: list the snapshots to check the name",
			name, p, filesystem.ErrNotFound)
	}
	return f, st, err
}

// Remove deletes the image p of a snapshot, or all of it if p is empty.
func (ss *SnapshotStore) Remove(m protocol.Meta, name, p string) error {
	all, err := ss.listAll(name)
	if err != nil {
		return err
	}
	isLast := len(all) == 1 // one that cannot be read now must not go with another
	all = slices.DeleteFunc(all, isUnreadable)
	isIt := func(s protocol.Snapshot) bool {
		return (p == "" || s.Path == p) && (m.Image == 0 || m.Image == s.ID || p == "" && m.Image == s.Set)
	}
	isOpen := func(s protocol.Snapshot) bool { return isIt(s) && ss.isOpen(s.ID) }
	switch i := slices.IndexFunc(all, isIt); {
	case i < 0:
		return fmt.Errorf("image %q: %w there", p, filesystem.ErrNotFound)
	case slices.ContainsFunc(all, isOpen):
		at := all[slices.IndexFunc(all, isOpen)]
		return fmt.Errorf("image %s@%s: %w: unmap it from its targets first, or let its export end",
			at.Path, name, filesystem.ErrInUse)
	case p != "" && !isLast:
		defer ss.deleted(all[i : i+1])
		defer ss.listed.forget(name)
		at, err := ss.pathOf(name, p)
		if err != nil {
			return err
		}
		return ss.fs.Remove(at, 0)
	}
	defer ss.deleted(all)
	return ss.Discard(m.Key, name)
}

// Discard removes a whole snapshot, none of whose images is open, for the call with that key.
func (ss *SnapshotStore) Discard(key protocol.Key, name string) error {
	defer ss.listed.forget(name)
	trash := path.Join(StagingFolder, key.String())
	folder, err := ss.folderOf(name)
	if err = errors.Join(err, ss.fs.RemoveAll(trash)); err != nil {
		return err
	}
	if err := ss.fs.WithReserve(func() error { return ss.fs.RenameNew(folder, trash) }); err != nil {
		return err
	}
	return ss.fs.RemoveAll(trash)
}
