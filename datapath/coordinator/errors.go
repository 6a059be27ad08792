package coordinator

import (
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/compare"
	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/owner"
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

	ErrCheckStopped  = extentmap.ErrCheckStopped
	ErrDisturbed     = departure.ErrDisturbed
	ErrForeign       = owner.ErrForeign
	ErrTooManyRanges = compare.ErrTooManyRanges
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

// Sentinels returns the errors that keep their identity when sent between nodes.
func Sentinels() []error {
	return []error{ErrNoSpace, ErrExists, ErrNotFound, ErrInUse, ErrPath, ErrSize, ErrHoldsData, ErrStaleEpoch, ErrRecall,
		ErrClosed, ErrUnsupported, ErrShrunk, ErrNoVolume, ErrForeign, ErrDamaged, ErrTooManyRanges, ErrUnverified}
}
