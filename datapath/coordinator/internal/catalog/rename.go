package catalog

import (
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A snapshot's file belongs to the image at the same path, and moves when that is renamed. It
// outlives its image; when another image takes the path it is marked as an orphan, which can be
// read and cloned, but which no image is reverted to. Callers in this file hold
// the namespace lock.
const (
	OrphanAttribute = "trusted.lunar.orphan"
	renameRecord    = filesystem.HiddenFolder + "/renaming" // the renameIntent in progress
)

// ErrRenameRecord means that the record of an interrupted rename cannot be read.
var ErrRenameRecord = errors.New("the record of an interrupted rename cannot be read")

// snapshotFile is one image of one snapshot.
type snapshotFile struct {
	Name, Path string
	ID         protocol.ImageID
}

// pathOf returns where a snapshot has the image p.
func (ss *SnapshotStore) pathOf(name, p string) (string, error) {
	folder, err := ss.folderOf(name)
	if err != nil {
		return "", err
	}
	return folder + "/" + p, nil
}

// filesAt lists the files of all snapshots at or below p. Those of replicas, which are many, belong to no image.
func (ss *SnapshotStore) filesAt(p string) (all []snapshotFile, err error) {
	names, err := ss.Names()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.DeleteFunc(names, protocol.ReplicaSnapshots.Owns) {
		folder, err := ss.pathOf(name, "")
		if err != nil {
			return nil, err
		}
		files, err := ss.fs.FilesAt(folder + p)
		if err != nil && !errors.Is(err, unix.ENOTDIR) {
			return nil, err
		}
		for _, f := range files {
			all = append(all, snapshotFile{name, strings.TrimPrefix(f.Path, folder), f.ID})
		}
	}
	return all, nil
}

// IDsAt returns the IDs of the files that a rename of p would move, or a new image at p would make orphans.
func (ss *SnapshotStore) IDsAt(p string) (ids []protocol.ImageID, err error) {
	files, err := ss.filesAt(p)
	for _, f := range files {
		ids = append(ids, f.ID)
	}
	return ids, err
}

// Owns reports whether the named snapshot has the file id for the image at p, and not for an earlier
// image of that path.
func (ss *SnapshotStore) Owns(p, name string, id protocol.ImageID) (bool, error) {
	at, err := ss.pathOf(name, p)
	if err != nil {
		return false, err
	}
	there, err := ss.fs.IsAt(id, at)
	if !there || protocol.ReplicaSnapshots.Owns(name) {
		return false, unlessAbsent(err)
	}
	orphan, err := ss.hasOrphanMark(snapshotFile{Name: name, Path: p})
	return err == nil && !orphan, err
}

func (ss *SnapshotStore) hasOrphanMark(s snapshotFile) (bool, error) {
	at, err := ss.pathOf(s.Name, s.Path)
	if err != nil {
		return false, err
	}
	f, err := ss.fs.Open(at, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return false, unlessAbsent(err)
	}
	defer func() { _ = f.Close() }()
	_, err = filesystem.GetXattr(f, OrphanAttribute, nil)
	return err == nil, unlessUnset(err)
}

// withoutOrphans returns the files that have no orphan mark.
func (ss *SnapshotStore) withoutOrphans(files []snapshotFile) (owned []snapshotFile, err error) {
	for _, s := range files {
		orphan, err := ss.hasOrphanMark(s)
		if err != nil {
			return nil, fmt.Errorf("snapshot %s@%s: %w", s.Path, s.Name, err)
		}
		if !orphan {
			owned = append(owned, s)
		}
	}
	return owned, nil
}

// markOrphans marks those of the files that are still there, durably.
func (ss *SnapshotStore) markOrphans(files []snapshotFile) error {
	files, err := ss.withoutOrphans(files)
	if err != nil {
		return err
	}
	for _, s := range files {
		at, err := ss.pathOf(s.Name, s.Path)
		if err != nil {
			return err
		}
		f, st, err := ss.fs.OpenFile(at, unix.O_RDONLY)
		if errors.Is(err, unix.ENOENT) {
			continue
		}
		if err != nil {
			return err
		}
		if st.ID == s.ID {
			err = errors.Join(unix.Fsetxattr(int(f.Fd()), OrphanAttribute, nil, 0), filesystem.SyncFile(f))
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("mark snapshot %s@%s: %w", s.Path, s.Name, err)
		}
	}
	return nil
}

// OrphanAt marks the snapshots that a deleted image has left at p, before a new image gets that
// path.
func (ss *SnapshotStore) OrphanAt(p string) error {
	if err := ss.FinishRename(); err != nil {
		return err
	}
	files, err := ss.filesAt(p)
	if err != nil || len(files) == 0 {
		return err
	}
	if _, taken, err := Find(ss.fs, protocol.Meta{}, p); taken || err != nil {
		return err // if the path is taken, the new image will be refused
	}
	if err := ss.checkNotAwaited(files, 0); err != nil {
		return err
	}
	return ss.markOrphans(files)
}

// renameIntent records what a rename does to snapshots. It is durable before the rename, so that
// the next mount completes the work if the rename took place. It is stored with encoding/gob.
type renameIntent struct {
	From, To     string
	ID           protocol.ImageID // of the image or folder
	Move, Orphan []snapshotFile
}

func (ss *SnapshotStore) destination(r *renameIntent, s snapshotFile) (string, error) {
	return ss.pathOf(s.Name, r.To+strings.TrimPrefix(s.Path, r.From))
}

// FollowRename runs rename, which moves an image or a folder, and moves the snapshots along.
func (ss *SnapshotStore) FollowRename(from, to string, rename func() error) error {
	if err := ss.FinishRename(); err != nil {
		return err
	}
	f, _, err := LookUp(ss.fs, protocol.Meta{}, from)
	if err != nil {
		return err
	}
	r := &renameIntent{From: from, To: to, ID: f.ID}
	if err := ss.planSnapshots(r); err != nil {
		return err
	}
	return ss.carryOut(r, rename)
}

// carryOut records r, runs rename, and then moves the snapshots.
func (ss *SnapshotStore) carryOut(r *renameIntent, rename func() error) error {
	if len(r.Move)+len(r.Orphan) == 0 {
		return rename()
	}
	if err := ss.checkNotAwaited(r.Orphan, r.ID); err != nil {
		return err
	}
	f, err := ss.fs.Open(renameRecord, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err = errors.Join(gob.NewEncoder(f).Encode(r), filesystem.SyncFile(f), f.Close(), ss.fs.SyncParent(renameRecord)); err == nil {
		ss.fs.CrashPoint("rename recorded")
		err = rename()
	}
	return errors.Join(err, ss.FinishRename())
}

// planSnapshots sets Move and Orphan. It refuses a rename whose snapshots cannot follow.
func (ss *SnapshotStore) planSnapshots(r *renameIntent) (err error) {
	from, to := r.From, r.To
	if from == to {
		return nil
	}
	if r.Move, err = ss.filesAt(from); err != nil {
		return err
	}
	r.Move = slices.DeleteFunc(r.Move, func(s snapshotFile) bool { return staysBehind(s, to) })
	if r.Move, err = ss.withoutOrphans(r.Move); err != nil {
		return err
	}
	for _, s := range r.Move {
		if ss.isOpen(s.ID) {
			return fmt.Errorf("snapshot %s@%s: %w: unmap it from its targets first", s.Path, s.Name, filesystem.ErrInUse)
		}
		at, err := ss.destination(r, s)
		if err != nil {
			return err
		}
		others, err := ss.fs.FilesAt(at)
		if len(others) > 0 || errors.Is(err, unix.ENOTDIR) {
			return fmt.Errorf("another image of that name %w in snapshot %s: choose another name, "+
				"or delete that image from the snapshot", filesystem.ErrExists, s.Name)
		}
		if err != nil {
			return err
		}
	}
	r.Orphan, err = ss.filesAt(to)
	return err
}

// staysBehind reports whether a snapshot's file keeps its path when its image moves to the path to.
func staysBehind(s snapshotFile, to string) bool {
	return protocol.OwnerOf(s.Name).Base || strings.HasPrefix(to, protocol.ReplicaFolder)
}

// FinishRename carries out the recorded renameIntent, if there is one, and removes it.
func (ss *SnapshotStore) FinishRename() error {
	f, err := ss.fs.Open(renameRecord, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	var r renameIntent
	err = gob.NewDecoder(f).Decode(&r)
	if unreadable := (*os.PathError)(nil); errors.As(err, &unreadable) && !errors.Is(err, unix.EISDIR) {
		return filesystem.AsReadError(fmt.Errorf("%w (if that lasts, eject the volume and add it again): %w",
			ErrRenameRecord, err))
	}
	if err == nil { // else it is torn, and the rename never began
		if err := ss.moveSnapshots(&r); err != nil {
			return fmt.Errorf("move the snapshots of %s to %s: %w", r.From, r.To, err)
		}
	}
	return ss.fs.Remove(renameRecord, 0)
}

// DiscardUnreadableRename is FinishRename, but removes a record that cannot be read. Snapshots then keep their paths.
func (ss *SnapshotStore) DiscardUnreadableRename() (discarded bool, err error) {
	if err := ss.FinishRename(); !errors.Is(err, ErrRenameRecord) {
		return false, err
	}
	return true, ss.fs.Remove(renameRecord, 0)
}

// moveSnapshots can be repeated. It does nothing if the rename has not taken place. It draws on the reserve pool,
// because the caller would take a full volume's error to mean that the image still has its old name.
func (ss *SnapshotStore) moveSnapshots(r *renameIntent) error {
	if _, renamed, err := Find(ss.fs, protocol.Meta{Image: r.ID}, r.To); !renamed {
		return err
	}
	if err := ss.fs.WithReserve(func() error { return ss.markOrphans(r.Orphan) }); err != nil {
		return err
	}
	for _, s := range r.Move {
		if err := ss.fs.WithReserve(func() error { return ss.followImage(r, s) }); err != nil {
			return err
		}
	}
	return nil
}

// followImage moves one file of a renameIntent, unless it has moved.
func (ss *SnapshotStore) followImage(r *renameIntent, s snapshotFile) error {
	from, fromErr := ss.pathOf(s.Name, s.Path)
	to, toErr := ss.destination(r, s)
	if err := errors.Join(fromErr, toErr); err != nil {
		return err
	}
	if there, err := ss.fs.IsAt(s.ID, from); !there {
		return err
	}
	return ss.moveSnapshotFile(from, to)
}

// moveSnapshotFile moves a file within its snapshot. Empty folders at the new path give way.
func (ss *SnapshotStore) moveSnapshotFile(from, to string) error {
	if others, err := ss.fs.FilesAt(to); err == nil && len(others) == 0 {
		if err := ss.fs.RemoveAll(to); err != nil {
			return err
		}
	}
	if err := ss.fs.RenameNew(from, to); err != nil {
		return err
	}
	_ = ss.recordOrigin(to) // only a hint
	return nil
}
