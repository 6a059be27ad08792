package chain

import (
	"fmt"
	"slices"

	"lunar/datapath/filesystem"
)

// ErrDamaged means that a snapshot's content is lost or cannot be trusted. It also matches filesystem.ErrNotFound, so
// that callers treat the snapshot as they treat a deleted snapshot.
var ErrDamaged = filesystem.NewSentinel("is damaged", filesystem.ErrNotFound)

// ErrUnverified means that a snapshot may be intact, but that nothing proves it. It also matches ErrDamaged.
var ErrUnverified = filesystem.NewSentinel("is unverified", ErrDamaged)

// Why a point is damaged. Stubs store these texts, so they must not change.
const (
	changedOutside = "its image was changed outside Lunar"
	fileLost       = "a file that it needs is lost"
	layerChanged   = "a repair has changed a file that it needs"
)

// provenHarm lists the reasons that make a point damaged. Any other reason makes it unverified, including those with
// which release 0.8 condemned all points after a repair.
var provenHarm = []string{changedOutside, fileLost, layerChanged}

// Why a point is unverified.
const (
	tokenChanged      = "the volume was repaired after an unclean shutdown, or mounted by an older release"
	noDigest          = "the volume was repaired, and there is no digest to validate it"
	imageRepaired     = "the volume was repaired, which has changed its image"
	recordLost        = "the volume was repaired, and the record of its chain was lost"
	verdictLost       = "the volume was repaired, and the record of its state was lost"
	notFound          = "the volume was repaired, and a read error may hide a file that it needs"
	touchedOutside    = "its image may have been changed outside Lunar"
	changedUnreadable = "its image was changed while its chain could not be read"
)

// IsUnverified reports whether the reason that Examine has returned is only a doubt.
func IsUnverified(reason string) bool { return reason != "" && !slices.Contains(provenHarm, reason) }

// Refusal returns the error for reading a point with that reason, or nil if there is none.
func Refusal(reason string, acceptUnverified bool) error {
	switch {
	case reason == "" || acceptUnverified && IsUnverified(reason):
		return nil
	case IsUnverified(reason):
		return fmt.Errorf("the snapshot %w: %s", ErrUnverified, reason)
	}
	return fmt.Errorf("the snapshot %w: %s: it can only be deleted", ErrDamaged, reason)
}

// CheckVerified returns ErrUnverified for a View that only OpenAcceptedView would return. v may be nil.
func (v *View) CheckVerified() error {
	if v == nil {
		return nil
	}
	v.point.chain.mu.Lock()
	defer v.point.chain.mu.Unlock()
	if !IsUnverified(v.point.damage) {
		return nil
	}
	return Refusal(v.point.damage, false)
}
