package compare

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/term"
)

// ErrUnusableBase matches the error of a comparison whose base is gone, damaged or unreadable, cannot be finished, or
// has too many differences. A map without that base may succeed. No other error is a reason to copy an image in full.
var ErrUnusableBase = errors.New("the base cannot be compared")

// unusableBaseError adds ErrUnusableBase to an error, and keeps its text.
type unusableBaseError struct{ error }

// Unwrap returns the cause and ErrUnusableBase.
func (e unusableBaseError) Unwrap() []error { return []error{e.error, ErrUnusableBase} }

// passingErrors concern the node or the term, and no file.
var passingErrors = []error{term.ErrStaleEpoch, term.ErrClosed, unix.EBUSY, unix.EMFILE, unix.ENFILE, unix.ENOMEM}

// blameBase marks the error of a step that has read the base. An unknown error counts, since a job that kept its base
// would meet that error for ever.
func (cr *Comparer) blameBase(ctx context.Context, err error) error {
	if err == nil || cr.term.CheckActive(ctx) != nil ||
		slices.ContainsFunc(passingErrors, func(passing error) bool { return errors.Is(err, passing) }) {
		return err
	}
	return unusableBaseError{err}
}
