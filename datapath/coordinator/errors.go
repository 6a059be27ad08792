package coordinator

import (
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/compare"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/owner"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/internal/memory"
)

// Errors of this package. Each wraps the errno that it stands for.
var (
	ErrReadOnly   = term.ErrReadOnly
	ErrStaleEpoch = term.ErrStaleEpoch
	ErrRecall     = term.ErrRecall
	ErrClosed     = term.ErrClosed
	ErrDamaged    = chain.ErrDamaged    // of a snapshot; it also matches ErrNotFound
	ErrUnverified = chain.ErrUnverified // of a copy-before-write snapshot; it also matches ErrDamaged

	ErrCheckStopped  = extentmap.ErrCheckStopped
	ErrForeign       = owner.ErrForeign
	ErrTooManyRanges = compare.ErrTooManyRanges
	ErrUnusableBase  = compare.ErrUnusableBase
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

// Sentinels returns the errors that keep their identity when sent between nodes, by their names on the wire. A name
// never changes with its error's text: most are the texts by which release 0.8 knows these errors.
func Sentinels() map[string]error {
	return map[string]error{
		"the volume is full":                         ErrNoSpace,
		"exists already":                             ErrExists,
		"does not exist":                             ErrNotFound,
		"is in use":                                  ErrInUse,
		"bad image path":                             ErrPath,
		"bad size":                                   ErrSize,
		"holds data that would be lost":              ErrHoldsData,
		"a layout could not be recalled":             ErrRecall,
		"the volume is closed":                       ErrClosed,
		"not supported":                              ErrUnsupported,
		"the device is smaller than its file system": ErrShrunk,
		"no file system that can be a volume":        ErrNoVolume,
		"belongs to another cluster":                 ErrForeign,
		"is damaged":                                 ErrDamaged,
		"is unverified":                              ErrUnverified,

		"the image has too many separate ranges of data or changes": ErrTooManyRanges,

		"no memory": memory.ErrBusy,

		"not of this coordinator's term: older than the current epoch or generation: stale file handle": ErrStaleEpoch,
	}
}
