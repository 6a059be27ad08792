package coordinator

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
)

// Errors of this package. Each wraps the errno that it stands for.
var (
	ErrReadOnly   = term.ErrReadOnly
	ErrStaleEpoch = term.ErrStaleEpoch
	ErrRecall     = term.ErrRecall
	ErrClosed     = term.ErrClosed
	ErrDamaged    = chain.ErrDamaged    // of a snapshot; it also matches ErrNotFound
	ErrUnverified = chain.ErrUnverified // of a copy-before-write snapshot; it also matches ErrDamaged

	ErrTooManyRanges = filesystem.NewSentinel("the image has too many separate ranges of data or changes", unix.E2BIG)
)

// Errors of the file system that calls of a Coordinator return too.
var (
	ErrNoSpace     = filesystem.ErrNoSpace
	ErrExists      = filesystem.ErrExists
	ErrInUse       = filesystem.ErrInUse
	ErrHoldsData   = filesystem.ErrHoldsData
	ErrNotFound    = filesystem.ErrNotFound
	ErrPath        = filesystem.ErrPath
	ErrSize        = filesystem.ErrSize
	ErrUnsupported = filesystem.ErrUnsupported
	ErrShrunk      = filesystem.ErrShrunk
	ErrNoVolume    = filesystem.ErrNoVolume
	ErrUnclean     = filesystem.ErrUnclean
)

// errnoHints maps errnos to sentinels and to advice for the user.
var errnoHints = []struct {
	errno error
	as    error
	hint  string
}{
	{unix.ENOSPC, ErrNoSpace, "delete images, or enlarge the LUN and run `lunarctl volume grow`"},
	{unix.EDQUOT, ErrNoSpace, "delete images, or enlarge the LUN and run `lunarctl volume grow`"},
	{unix.EEXIST, ErrExists, "choose another name"},
	{unix.ENOENT, ErrNotFound, "list the volume's images to see their names"},
	{unix.ELOOP, ErrPath, "symbolic links are not followed"},
	{unix.EXDEV, ErrPath, "it leaves the volume"},
	{unix.ENOTDIR, ErrPath, "a part of it is no folder"},
	{unix.ENAMETOOLONG, ErrPath, "a name has 255 bytes at most"},
}

// explain prefixes err with the path and the operation, and adds advice if there is any.
func explain(path, operation string, err error) error {
	return explainOf("image "+path, operation, err)
}

func explainOf(what, operation string, err error) error {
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

// Sentinels returns the errors that keep their identity when sent between nodes.
func Sentinels() []error {
	return []error{ErrNoSpace, ErrExists, ErrNotFound, ErrInUse, ErrPath, ErrSize, ErrHoldsData, ErrStaleEpoch, ErrRecall,
		ErrClosed, ErrUnsupported, ErrShrunk, ErrNoVolume, ErrForeign, ErrDamaged, ErrTooManyRanges, ErrUnverified}
}
