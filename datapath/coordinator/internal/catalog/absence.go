package catalog

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A failed read does not prove that a file or a mark is absent. Only these errors do. ENODATA does so only if
// it comes from filesystem.GetXattr.
var (
	absentErrors = []error{
		unix.ENOENT, unix.ENOTDIR, unix.ELOOP, unix.ENAMETOOLONG, filesystem.ErrPath, filesystem.ErrUnsupported,
	}
	// ERANGE means a value that is too long to be Lunar's.
	unsetErrors = []error{unix.ENODATA, unix.EOPNOTSUPP, unix.ERANGE}
)

// unlessAbsent drops an error which says that a path names nothing that Lunar could use.
func unlessAbsent(err error) error { return unlessAmong(err, absentErrors) }

// unlessUnset drops an error which says that a file lacks an attribute. Other errors may concern only that file.
func unlessUnset(err error) error { return filesystem.AsReadError(unlessAmong(err, unsetErrors)) }

func unlessAmong(err error, expected []error) error {
	if slices.ContainsFunc(expected, func(e error) bool { return errors.Is(err, e) }) {
		return nil
	}
	return err
}

// Find is LookUp for a caller to whom a missing entry is no error.
func Find(fs *filesystem.Mount, m protocol.Meta, p string) (f protocol.File, there bool, err error) {
	f, there, err = LookUp(fs, m, p)
	return f, there, unlessAbsent(err)
}
