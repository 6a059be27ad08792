package mover

import (
	"errors"
	"time"

	"lunar/appliance/node/swap"
	"lunar/internal/memory"
)

// StallLimit is how long a move is tried again while no attempt copies as much as realProgress, or for as long as
// realWork. No move has more than maxAttempts.
const (
	StallLimit   = 30 * time.Minute
	realProgress = 1 << 30
	realWork     = time.Minute
	maxAttempts  = 10000
)

// stallClock tells since when the failed attempts of a move have brought it no further.
type stallClock struct {
	since   time.Time
	givenUp bool // an attempt has come as far as the swap, and none of its holds was long enough
}

// note reports whether a failed attempt was progress. To give up the swap again is none, however much of the
// hosts' writes was copied for it. An expired wait for memory counts as progress, since other work is the cause.
func (s *stallClock) note(began, ended time.Time, copied int64, failure error) bool {
	givenUp := errors.Is(failure, swap.ErrGivenUp)
	again := givenUp && s.givenUp
	s.givenUp = s.givenUp || givenUp
	progress := errors.Is(failure, memory.ErrBusy) ||
		!again && (copied >= realProgress || copied > 0 && ended.Sub(began) >= realWork)
	if progress {
		s.since = ended
	}
	return progress
}
