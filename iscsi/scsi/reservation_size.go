package scsi

import (
	"errors"
	"slices"
)

// ErrNoRegistrationSpace means that a store has no room for a record with more registrations, and has stored nothing.
// The command ends with INSUFFICIENT REGISTRATION RESOURCES.
var ErrNoRegistrationSpace = errors.New("no room for further registrations")

// CompactStore is a ReservationStore that wants small records. It gets large records in a compact binary form, which
// releases up to 0.7 cannot read. Names of initiators and targets must not exceed 1,024 bytes.
type CompactStore interface {
	ReservationStore
	// AllReadCompact reports whether all servers of the units can read that form. If not, a record is compact only
	// if the previous record was, or if its plain form exceeds 767 KiB. It is called on lanes, and must not block.
	AllReadCompact() bool
}

const (
	// smallRecord is the size up to which a record stays plain, so that a server can go back to an older release.
	smallRecord = 8 << 10
	// minPlainEntry is less than the size of any list element in the plain form.
	minPlainEntry = 32
	// maxPlainRecord is the size that older releases can store.
	maxPlainRecord = 767 << 10
)

// unknownRevision in reservationRecord.After makes every reader derive the effects from the change of state.
const unknownRevision = -1

// IsCompact reports whether the record has the compact form.
func (s Saved) IsCompact() bool { return len(s.Record) > 0 && s.Record[0] == compactTag }

// Expand returns a plain record that follows this record of a shared unit, and changes nothing.
func (s Saved) Expand() ([]byte, error) {
	r, err := restoreReservations(s)
	if err != nil {
		return nil, err
	}
	return encodeRecord(r.sharedRecord(&reservationEffects{})), nil
}

func (rec *reservationRecord) listLength() int {
	return len(rec.Registrations) + len(rec.Notices) + len(rec.Aborts)
}

// encodeFor returns the record in the form that the store wants.
func (rec *reservationRecord) encodeFor(store ReservationStore) []byte {
	compact, ok := store.(CompactStore)
	if !ok {
		return encodeRecord(rec)
	}
	var plain []byte
	if rec.wasCompact || compact.AllReadCompact() {
		plain = rec.plainWithin(smallRecord)
	} else if plain = rec.plainWithin(maxPlainRecord); plain == nil {
		// The effects can double the size, and must not keep a host from preempting another.
		bare := *rec
		bare.After = unknownRevision
		bare.Notices = nil
		bare.Aborts = nil
		plain = bare.plainWithin(maxPlainRecord)
	}
	if plain == nil {
		return encodeCompact(rec)
	}
	return plain
}

// plainWithin returns the plain form, or nil if it exceeds limit.
func (rec *reservationRecord) plainWithin(limit int) []byte {
	if rec.listLength()*minPlainEntry > limit {
		return nil
	}
	if p := encodeRecord(rec); len(p) <= limit {
		return p
	}
	return nil
}

// addsTo reports whether r has a registered I_T nexus that before lacks.
func (r *reservationState) addsTo(before *reservationState) bool {
	rest := before.registrants
	for _, g := range r.registrants {
		for len(rest) > 0 && rest[0].nexus != g.nexus {
			rest = rest[1:]
		}
		if len(rest) == 0 {
			return true
		}
	}
	return false
}

// preempts reports whether the change removes the registrations of other I_T nexuses.
func (e *reservationEffects) preempts() bool {
	return slices.ContainsFunc(e.attentions, func(n nexusAttention) bool {
		return n.kind == attnRegistrationsPreempted || n.kind == attnReservationsPreempted
	})
}
