package catalog

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Tree makes, renames, resizes and removes the volume's files. Each change is durable, and
// its retry recognizes the work of an earlier try. Callers hold the namespace lock, except as
// BuildFile says.
type Tree struct {
	fs        *filesystem.Mount
	isOpen    func(protocol.ImageID) bool
	snapshots *SnapshotStore
}

// NewTree returns the Tree of a mount. isOpen reports whether a node has an image open.
func NewTree(fs *filesystem.Mount, isOpen func(protocol.ImageID) bool, snapshots *SnapshotStore) *Tree {
	return &Tree{fs: fs, isOpen: isOpen, snapshots: snapshots}
}

// LookUp describes the file at p if it is the one that m names. If it is missing, a retry gets
// there == false and any other call ErrNotFound.
func LookUp(fs *filesystem.Mount, m protocol.Meta, p string) (f protocol.File, there bool, err error) {
	at, err := fs.OpenEntry(p)
	if err == nil {
		defer func() { _ = at.Close() }()
		f, err = filesystem.DescribeAt(at, "", p)
	}
	switch {
	case err == nil && (m.Image == 0 || m.Image == f.ID):
		return f, true, nil
	case err != nil && !errors.Is(err, unix.ENOENT):
		return f, false, err
	case m.Retry && m.Image != 0:
		return f, false, nil
	}
	return f, false, fmt.Errorf("%w there any more: it was deleted, renamed or made again", filesystem.ErrNotFound)
}

// IDAt returns the ID of the entry at p, or 0 if it cannot be looked up.
func (tr *Tree) IDAt(p string) protocol.ImageID {
	f, _, _ := LookUp(tr.fs, protocol.Meta{}, p)
	return f.ID
}

// OpenImageOrSnapshot opens an image for writing, or an image of a snapshot for reading.
func (tr *Tree) OpenImageOrSnapshot(p string) (*os.File, protocol.Stat, error) {
	if name, image, ok := protocol.CutSnapshotPath(p); ok {
		name, _ = protocol.CutAccepted(name)
		return tr.snapshots.OpenImage(name, image)
	}
	return tr.fs.OpenImage(p)
}

// BuildImage is BuildFile for a new image. It orphans the snapshots of an earlier image at p.
func (tr *Tree) BuildImage(m protocol.Meta, p string, fn func(*os.File) error) error {
	return tr.BuildFile(m, p, func(f *os.File) error {
		if err := fn(f); err != nil {
			return err
		}
		return tr.snapshots.OrphanAt(p)
	})
}

// BuildFile makes an unnamed file, lets fn fill it, and links it at p atomically, once per key of
// m. the namespace lock must be held when fn returns.
func (tr *Tree) BuildFile(m protocol.Meta, p string, fn func(*os.File) error) error {
	folder, err := tr.fs.OpenParent(p, true)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if done, err := tr.AlreadyMade(m, p); done || err != nil {
		return err
	}
	tr.fs.CrashPoint("folder made")
	f, err := tr.fs.Open(path.Dir(p), unix.O_TMPFILE|unix.O_RDWR|unix.O_DIRECT, 0o600)
	if err != nil {
		return err
	}
	defer tr.closeBuilt(f)
	if _, err := tr.fs.LimitCopyOnWrite(f); err != nil { // it may have its folder's hints
		return err
	}
	if err := errors.Join(fn(f), SetKey(f, KeyAttribute, m.Key)); err != nil {
		return err
	}
	if filesystem.CheckPath(p) == nil {
		_ = filesystem.SetOrigin(f, p) // it is only a hint, for which a full volume may have no room
	}
	if err := filesystem.SyncFile(f); err != nil {
		return err
	}
	tr.fs.CrashPoint("file made")
	if err := tr.fs.CheckStillAt(folder, path.Dir(p)); err != nil {
		return err
	}
	if err := tr.nameBuilt(f, folder, path.Base(p)); errors.Is(err, unix.EEXIST) {
		_, err := tr.AlreadyMade(m, p) // another try of this call may have made it
		return err
	} else if err != nil {
		return err
	}
	tr.fs.CrashPoint("linked")
	return errors.Join(filesystem.SyncFile(f), filesystem.SyncFile(folder))
}

// AlreadyMade reports whether an earlier try of m made the image at p, and makes that durable. It
// returns ErrExists if something else is there.
func (tr *Tree) AlreadyMade(m protocol.Meta, p string) (bool, error) {
	f, _, err := tr.fs.OpenFile(p, unix.O_RDWR)
	switch {
	case errors.Is(err, unix.ENOENT):
		return false, nil
	case errors.Is(err, filesystem.ErrPath), errors.Is(err, filesystem.ErrUnsupported):
		// No image, but a name that is taken.
		return false, filesystem.ErrExists
	case err != nil:
		return false, err
	}
	defer func() { _ = f.Close() }()
	if made, err := madeBy(f, m.Key); !made {
		return false, cmp.Or(err, filesystem.ErrExists)
	}
	return true, errors.Join(filesystem.SyncFile(f), tr.fs.SyncParent(p))
}

// MakeSpecial makes a non-regular file in the staging folder and moves it into place, once per key
// of m.
func (tr *Tree) MakeSpecial(m protocol.Meta, folder *os.File, p string, n protocol.NewFile) error {
	if done, err := tr.alreadyMadeSpecial(m, folder, p); done || err != nil {
		return err
	}
	at := path.Join(StagingFolder, m.Key.String())
	if err := errors.Join(tr.fs.RemoveAll(at), tr.fs.MkdirAll(StagingFolder)); err != nil {
		return err
	}
	staging, err := tr.fs.OpenDir(StagingFolder)
	if err != nil {
		return err
	}
	defer func() { _ = staging.Close() }()
	if err := tr.stageSpecial(m, staging, at, n); err != nil {
		return errors.Join(err, tr.fs.RemoveAll(at))
	}
	tr.fs.CrashPoint("file made")
	if err := unix.Renameat2(int(staging.Fd()), path.Base(at), int(folder.Fd()), path.Base(p), unix.RENAME_NOREPLACE); err != nil {
		return errors.Join(err, tr.fs.RemoveAll(at))
	}
	tr.fs.CrashPoint("file moved")
	return filesystem.SyncFile(folder) // this commits the earlier steps too
}

func (tr *Tree) stageSpecial(m protocol.Meta, staging *os.File, at string, n protocol.NewFile) (err error) {
	switch kind := n.Mode & unix.S_IFMT; kind {
	case unix.S_IFDIR:
		err = unix.Mkdirat(int(staging.Fd()), path.Base(at), 0o700)
	case unix.S_IFLNK:
		err = unix.Symlinkat(n.Target, int(staging.Fd()), path.Base(at))
	default:
		err = unix.Mknodat(int(staging.Fd()), path.Base(at), kind|0o600, 0)
	}
	if err != nil {
		return err
	}
	f, err := tr.fs.Open(at, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	return errors.Join(filesystem.SetOwnerAndMode(f, n), unix.Setxattr(filesystem.ProcPath(f), KeyAttribute, m.Key[:], 0))
}

// alreadyMadeSpecial is AlreadyMade for a non-regular file.
func (tr *Tree) alreadyMadeSpecial(m protocol.Meta, folder *os.File, p string) (bool, error) {
	f, err := tr.fs.OpenEntry(p)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer func() { _ = f.Close() }()
	var has protocol.Key
	if n, err := filesystem.GetXattr(f, KeyAttribute, has[:]); err != nil || n != len(has) || has != m.Key {
		return false, cmp.Or(unlessUnset(err), filesystem.ErrExists)
	}
	return true, filesystem.SyncFile(folder)
}

// sourceFolder opens the folder from which m is to remove the image at p. If the image is missing,
// it returns nil for a retry, whose work may be done, and ErrNotFound otherwise.
func (tr *Tree) sourceFolder(m protocol.Meta, p string) (*os.File, error) {
	if m.Image != 0 {
		there, err := tr.fs.IsAt(m.Image, p)
		if err != nil {
			return nil, err
		}
		if !there && m.Retry {
			return nil, nil
		}
		if !there {
			return nil, fmt.Errorf("%w there any more: it was deleted, renamed or made again", filesystem.ErrNotFound)
		}
	}
	return tr.folderOfUnused(p)
}

// folderOfUnused checks that an image exists and is not open, and opens its folder.
func (tr *Tree) folderOfUnused(p string) (*os.File, error) {
	f, st, err := tr.fs.OpenImage(p)
	if err != nil {
		return nil, err
	}
	if err := f.Close(); err != nil {
		return nil, err
	}
	if tr.isOpen(st.ID) {
		return nil, fmt.Errorf("%w: unmap it from its targets first", filesystem.ErrInUse)
	}
	return tr.fs.OpenParent(p, false)
}

// Unlink removes the name p, durably.
func (tr *Tree) Unlink(m protocol.Meta, p string) error {
	folder, err := tr.sourceFolder(m, p)
	if err != nil {
		return err
	}
	if folder == nil { // an earlier try did it
		if err := tr.fs.SyncParent(p); !errors.Is(err, unix.ENOENT) {
			return err
		}
		return nil
	}
	defer func() { _ = folder.Close() }()
	return tr.fs.RemoveIn(folder, path.Base(p), 0)
}

// Rename moves a name, durably.
func (tr *Tree) Rename(m protocol.Meta, from, to string) error {
	source, err := tr.sourceFolder(m, from)
	if err != nil {
		return err
	}
	if source == nil {
		return tr.confirmRenamed(m, from, to)
	}
	defer func() { _ = source.Close() }()
	target, err := tr.fs.OpenParent(to, true)
	if err != nil {
		return err
	}
	defer func() { _ = target.Close() }()
	tr.fs.CrashPoint("folders made")
	return tr.snapshots.FollowRename(from, to, func() error { return tr.fs.RenameBetween(source, target, from, to, unix.RENAME_NOREPLACE) })
}

// confirmRenamed answers a retry that does not find its image at the old path.
func (tr *Tree) confirmRenamed(m protocol.Meta, from, to string) error {
	there, err := tr.fs.IsAt(m.Image, to)
	switch {
	case err != nil:
		return err
	case !there:
		return filesystem.ErrNotFound
	}
	return errors.Join(tr.fs.SyncParent(to), tr.fs.SyncParent(from))
}

// ConfirmMoved answers a retry that does not find its file at the old path.
func (tr *Tree) ConfirmMoved(m protocol.Meta, from, to string) error {
	if _, there, err := LookUp(tr.fs, m, to); !there {
		return cmp.Or(err, filesystem.ErrNotFound)
	}
	return errors.Join(tr.fs.SyncParent(to), tr.fs.SyncParent(from))
}

// CheckNoData returns ErrHoldsData if a shrink from one size to the other would cut off data. It stops
// when active returns an error.
func CheckNoData(f *os.File, from, to int64, active func() error) error {
	for rest := (layout.Range{Off: to, Len: from - to}); rest.Len > 0; {
		extents, front, err := filesystem.FirstExtents(f, rest, filesystem.FewExtents)
		if err = errors.Join(err, active()); err != nil {
			return err
		}
		if slices.ContainsFunc(extents, func(e layout.Extent) bool { return !e.State.Zero() }) {
			return fmt.Errorf("shrink to %d bytes: %w: force the shrink to discard the data beyond that size",
				to, filesystem.ErrHoldsData)
		}
		rest = layout.Range{Off: front.End(), Len: rest.Len - front.Len}
	}
	return nil
}

// SetSize durably sets a file's size and records the call's key. The page with the old end passes
// through the page cache and must not stay there.
func (tr *Tree) SetSize(f *os.File, size int64, key protocol.Key) error {
	fd := int(f.Fd())
	_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED)
	if err := f.Truncate(size); err != nil {
		return err
	}
	_ = SetKey(f, SizeAttribute, key) // may fail on a full volume
	tr.fs.CrashPoint("resized")
	err := filesystem.SyncFile(f)
	_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED)
	return err
}

// AlreadyReverted reports whether an earlier try of m replaced the image. If not, it refuses an
// open image.
func (tr *Tree) AlreadyReverted(m protocol.Meta, p string) (bool, error) {
	f, st, err := tr.fs.OpenImage(p)
	if err != nil {
		return false, err
	}
	defer func() { _ = f.Close() }()
	made, err := madeBy(f, m.Key)
	if err != nil {
		return false, err
	}
	if made {
		return true, errors.Join(filesystem.SyncFile(f), tr.fs.SyncParent(p))
	}
	if tr.isOpen(st.ID) {
		return false, fmt.Errorf("%w: unmap it from its targets first", filesystem.ErrInUse)
	}
	return false, nil
}

// Replace replaces the image at p with a new file, as in BuildFile. The image must still be there, and
// be closed, when fill returns.
func (tr *Tree) Replace(m protocol.Meta, p string, fill func(old protocol.ImageID, f *os.File) error) error {
	old, _, err := LookUp(tr.fs, protocol.Meta{}, p)
	at := path.Join(StagingFolder, m.Key.String())
	if err = errors.Join(err, tr.fs.RemoveAll(at)); err != nil {
		return err
	}
	shape := func(f *os.File) error {
		if err := fill(old.ID, f); err != nil {
			return err
		}
		folder, err := tr.sourceFolder(protocol.Meta{Image: old.ID}, p)
		if err != nil {
			return err
		}
		err = errors.Join(tr.copyMetadata(f, p), folder.Close())
		_ = filesystem.SetOrigin(f, p) // as in BuildFile
		return err
	}
	if err := tr.BuildFile(m, at, shape); err != nil {
		return err
	}
	if err := tr.fs.Rename(at, p, 0); err != nil {
		return errors.Join(err, tr.fs.RemoveAll(at))
	}
	return nil
}

// MoveOver renames the image at from to p, once per key of m. It takes over the metadata of the image
// m.Image there, and calls keep just before that image goes; if m.Image is 0, p must be free. No
// snapshot moves or becomes an orphan.
func (tr *Tree) MoveOver(m protocol.Meta, from, p string, keep func() error) error {
	done, err := tr.AlreadyMade(m, p)
	if done || err != nil && (m.Image == 0 || !errors.Is(err, filesystem.ErrExists)) {
		return err
	}
	source, err := tr.folderOfUnused(from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	var target *os.File
	if m.Image == 0 {
		target, err = tr.fs.OpenParent(p, true)
	} else {
		target, err = tr.sourceFolder(protocol.Meta{Image: m.Image}, p)
	}
	if err != nil {
		return err
	}
	defer func() { _ = target.Close() }()
	if err := tr.prepareMove(m, from, p); err != nil {
		return err
	}
	if m.Image != 0 {
		if err := keep(); err != nil {
			return err
		}
	}
	tr.fs.CrashPoint("file made")
	return tr.fs.RenameBetween(source, target, from, p, 0)
}

// prepareMove durably gives the image at from what it must have once it is at p.
func (tr *Tree) prepareMove(m protocol.Meta, from, p string) error {
	f, _, err := tr.fs.OpenImage(from)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	return tr.fs.Unsealed(f, func() (err error) {
		if m.Image != 0 {
			err = tr.copyMetadata(f, p)
		}
		return errors.Join(err, SetKey(f, KeyAttribute, m.Key), filesystem.SyncFile(f))
	})
}
