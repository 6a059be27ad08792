package destination

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
)

// On SMB, a rename over an existing file is not atomic. If anybody has that file open, as a restore on another node
// may, Linux can delete the file and then fail to rename. A merge would so lose its old file, and the next run would
// sweep the new file away as unfinished.
//
// So a verified file is first renamed to NAME.staged. From then on it counts as NAME, whether or not NAME exists, and
// the next Claim completes the move.
const stagedSuffix = ".staged"

// moveIntoPlace gives a verified NAME.part its final name.
func (s *folderStore) moveIntoPlace(name string) error {
	if err := s.checkLock(); err != nil {
		return err
	}
	if !s.smb {
		return s.root.Rename(name+partSuffix, name)
	}
	_, err := s.root.Lstat(name + stagedSuffix)
	if err == nil { // Claim has left it, and it may be the only copy
		err = s.unstage(name)
	}
	if ignoreMissing(err) != nil {
		return err
	}
	if err := s.root.Rename(name+partSuffix, name+stagedSuffix); err != nil {
		return err
	}
	return s.unstage(name)
}

var errFileInUse = errors.New("a backup file cannot be replaced while a restore or another program has it open")

func (s *folderStore) unstage(name string) error {
	err := s.root.Rename(name+stagedSuffix, name)
	if s.smb && (errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist)) {
		// the latter: deletion is pending
		return errFileInUse
	}
	return err
}

// completeMoves unstages the files of a locked folder, except those that are in use.
func (s *folderStore) completeMoves(folder string) error {
	entries, err := fs.ReadDir(s.root.FS(), folder)
	for _, e := range entries {
		if name, staged := strings.CutSuffix(e.Name(), stagedSuffix); staged && err == nil {
			if err = s.unstage(folder + "/" + name); errors.Is(err, errFileInUse) {
				err = nil
			}
		}
	}
	return err
}

// removeEntry removes a staged file last, so that the file which it replaces never counts again.
func (s *folderStore) removeEntry(e Entry) error {
	if err := s.checkLock(); err != nil {
		return err
	}
	if err := ignoreMissing(s.root.Remove(e.Name + e.Version)); err != nil || !s.smb || e.Version != "" {
		return err
	}
	return ignoreMissing(s.root.Remove(e.Name + stagedSuffix))
}

// openCurrent opens a version of a file for reading.
func (s *folderStore) openCurrent(name, version string) (*os.File, error) {
	if version == "" {
		if f, err := s.openFile(name+stagedSuffix, os.O_RDONLY); !errors.Is(err, fs.ErrNotExist) {
			return f, err
		}
	}
	return s.openFile(name+version, os.O_RDONLY)
}

// withStaged lists each staged file in place of the file that it replaces.
func withStaged(all []Entry) []Entry {
	replaced := map[string]bool{}
	for _, e := range all {
		if name, staged := strings.CutSuffix(e.Name, stagedSuffix); staged {
			replaced[name] = true
		}
	}
	all = slices.DeleteFunc(all, func(e Entry) bool { return replaced[e.Name] && !e.Partial() })
	for i := range all {
		all[i].Name = strings.TrimSuffix(all[i].Name, stagedSuffix)
	}
	return all
}
