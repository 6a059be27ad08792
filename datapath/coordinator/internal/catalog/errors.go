package catalog

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// errnoHints maps errnos to sentinels and to advice for the user.
var errnoHints = []struct {
	errno error
	as    error
	hint  string
}{
	{unix.ENOSPC, filesystem.ErrNoSpace, "delete images, or enlarge the LUN and run `lunarctl volume grow`"},
	{unix.EDQUOT, filesystem.ErrNoSpace, "delete images, or enlarge the LUN and run `lunarctl volume grow`"},
	{unix.EEXIST, filesystem.ErrExists, "choose another name"},
	{unix.ENOENT, filesystem.ErrNotFound, "list the volume's images to see their names"},
	{unix.ELOOP, filesystem.ErrPath, "symbolic links are not followed"},
	{unix.EXDEV, filesystem.ErrPath, "it leaves the volume"},
	{unix.ENOTDIR, filesystem.ErrPath, "a part of it is no folder"},
	{unix.ENAMETOOLONG, filesystem.ErrPath, "a name has 255 bytes at most"},
}

// Explain prefixes err with the path and the operation, and adds advice if there is any.
func Explain(path, operation string, err error) error {
	return ExplainOf("image "+path, operation, err)
}

// ExplainOf is Explain for any subject.
func ExplainOf(what, operation string, err error) error {
	if err == nil {
		return nil
	}
	for _, s := range errnoHints {
		if errors.Is(err, s.as) {
			break
		}
		if errors.Is(err, s.errno) {
			return fmt.Errorf("%s: %s: %w (%s)", what, operation, s.as, s.hint)
		}
	}
	return fmt.Errorf("%s: %s: %w", what, operation, err)
}
