package catalog

import (
	"cmp"
	"fmt"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// An unfinished snapshot takes what it lacks from its source. If nothing proves that the source still has that content,
// the snapshot is finished all the same, but stays unverified. Its file then has unverifiedAttribute with the reason.
// Its folder has that attribute too, so that a list need not open the files of other snapshots.
const unverifiedAttribute = "trusted.lunar.unverified"

const maxReason = 256

// hiddenSuffix ends the name of the link to the source of an unverified file.
const hiddenSuffix = ".unverified"

const marksLost = "the volume was repaired, and the record of its state was lost"

// SetUnverified durably records that f, the file with that ID of the unfinished snapshot of that name, is unverified.
// Nothing else uses the store yet.
func (ss *SnapshotStore) SetUnverified(name string, f *os.File, id protocol.ImageID, reason string) error {
	if err := ss.markUnverified(path.Join(unfinishedFolder, name), f, reason); err != nil {
		return err
	}
	return ss.hideSource(id)
}

// markUnverified durably marks f, which is a file of the snapshot in the folder at.
func (ss *SnapshotStore) markUnverified(at string, f *os.File, reason string) error {
	folder, err := ss.fs.OpenDir(at)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	for _, file := range []*os.File{folder, f} {
		set := func() error { return unix.Fsetxattr(int(file.Fd()), unverifiedAttribute, []byte(reason), 0) }
		if err := ss.fs.WithReserve(set); err != nil {
			return fmt.Errorf("set %s: %w", unverifiedAttribute, err)
		}
	}
	complete, err := IsComplete(f)
	if complete { // Until 0.10: SetComplete makes release 0.8 refuse an unverified file.
		err = ss.fs.WithReserve(func() error { return ss.SetComplete(f) })
	}
	if err != nil {
		return err
	}
	return filesystem.SyncFile(f)
}

// hideSource makes release 0.8 discard an unfinished snapshot for lack of its source.
//
// Until 0.10: release 0.8 would finish an unverified snapshot, and serve it as a good one.
func (ss *SnapshotStore) hideSource(target protocol.ImageID) error {
	if ss.hiddenSources[target] {
		return nil
	}
	link := sourceLink(target)
	if err := ss.fs.WithReserve(func() error { return ss.fs.RenameNew(link, link+hiddenSuffix) }); err != nil {
		return err
	}
	ss.hiddenSources[target] = true
	if ss.heldSources[link] {
		ss.heldSources[link+hiddenSuffix] = true
	}
	return nil
}

// RestoreUnverified follows a repair, which may drop a snapshot's folder, or all attributes of a folder or a file. The
// mark of a file restores that of its folder. A file that has lost its attributes is unverified if it may have been so
// before, or may lack blocks. It goes on after an error. Nothing else uses the store yet.
func (ss *SnapshotStore) RestoreUnverified() (failure error) {
	for _, home := range snapshotFolders {
		names, err := ss.fs.Names(home)
		failure = cmp.Or(failure, err)
		for _, name := range names {
			if protocol.CheckSnapshotName(name) == nil {
				failure = cmp.Or(failure, ss.restoreMarks(path.Join(home, name)))
				ss.listed.forget(name)
			}
		}
	}
	return failure
}

// restoreMarks is RestoreUnverified for the snapshot in the folder at.
func (ss *SnapshotStore) restoreMarks(at string) error {
	doubt, err := ss.whyUnverifiedAt(at)
	if err != nil {
		return err
	}
	files, failure := ss.fs.Walk(at)
	for _, file := range files {
		failure = cmp.Or(failure, ss.restoreMark(at, file.Path, doubt != ""))
	}
	return unlessAbsent(failure)
}

func (ss *SnapshotStore) restoreMark(at, p string, folderMarked bool) error {
	f, err := ss.fs.Open(p, unix.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	reason, err := whyUnverified(f)
	switch {
	case err != nil:
		return err
	case reason != "" && !folderMarked:
		return ss.markUnverified(at, f, reason)
	case reason != "" || !folderMarked && path.Dir(at) != unfinishedFolder:
		return nil
	}
	if origin, err := filesystem.Origin(f); origin != "" || err != nil {
		return err
	}
	if isStub, err := chain.HasStubAttribute(f); isStub || err != nil { // its chain judges it
		return err
	}
	return ss.markUnverified(at, f, marksLost)
}

// whyUnverified returns the reason that SetUnverified has recorded, or "".
func whyUnverified(f *os.File) (string, error) {
	buf := make([]byte, maxReason)
	n, err := filesystem.GetXattr(f, unverifiedAttribute, buf)
	if err != nil {
		return "", unlessUnset(err)
	}
	return string(buf[:n]), nil
}

// whyUnverifiedAt is whyUnverified for the file at a path.
func (ss *SnapshotStore) whyUnverifiedAt(p string) (string, error) {
	return ss.fs.Query(p, unix.O_PATH, whyUnverified)
}

// CheckVerified returns chain.ErrUnverified if f, a plain file of a snapshot, is unverified.
func CheckVerified(f *os.File) error {
	reason, err := whyUnverified(f)
	if err != nil {
		return err
	}
	return chain.Refusal(reason, false)
}
