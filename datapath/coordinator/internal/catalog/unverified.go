package catalog

import (
	"errors"
	"fmt"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
)

// An unfinished snapshot takes what it lacks from its source. If nothing proves that the source still has that content,
// the snapshot is finished all the same, but stays unverified. Its file then has unverifiedAttribute with the reason.
// Its folder has that attribute too, so that a list need not open the files of other snapshots.
const unverifiedAttribute = "trusted.lunar.unverified"

const maxReason = 256

// SetUnverified durably records that f, a file of the unfinished snapshot of that name, is unverified.
func (ss *SnapshotStore) SetUnverified(name string, f *os.File, reason string) error {
	folder, err := ss.fs.OpenDir(path.Join(unfinishedFolder, name))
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
	return filesystem.SyncFile(f)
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
	f, err := ss.fs.Open(p, unix.O_PATH, 0)
	if err != nil {
		return "", err
	}
	reason, err := whyUnverified(f)
	return reason, errors.Join(err, f.Close())
}

// CheckVerified returns chain.ErrUnverified if f, a plain file of a snapshot, is unverified.
func CheckVerified(f *os.File) error {
	reason, err := whyUnverified(f)
	if err != nil {
		return err
	}
	return chain.Refusal(reason, false)
}
