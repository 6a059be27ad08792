package scsi

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// ErrReservationRecord means that a stored record is damaged or of an unknown version.
var ErrReservationRecord = errors.New("reservation record is not readable")

// ErrRecordChanged means that another server of the unit has saved a newer record.
var ErrRecordChanged = errors.New("reservation record was changed by another server")

// Saved is a record in a ReservationStore. Revision rises with each save and is 0 before the first.
type Saved struct {
	Record   []byte
	Revision int64
}

// ReservationStore keeps the persistent reservations and changed mode parameters of logical units
// through power loss (APTPL, SPC-4 §5.13.5), and shares them among the servers that present one
// unit. unit is "naa." followed by the NAA designator in hexadecimal. A record is opaque, a few
// hundred bytes plus about 150 per registration; see also CompactStore.
type ReservationStore interface {
	// Load returns the newest record that was saved, the zero value if there is none. It may block:
	// it is called by Target.Map.
	Load(unit string) (Saved, error)
	// Save durably replaces the record whose revision is after, and then calls done once: from any
	// goroutine, or on the lane if TargetOptions.Post is nil. Before done, every other server of
	// the unit has applied the record with LogicalUnit.ReservationsChanged. Save is called on a
	// lane and must not block. The unit's next save begins after done.
	//
	// ErrRecordChanged means that there is a newer record, which was passed to ReservationsChanged
	// before done. After any other error either record may be stored.
	Save(lane int, unit string, record []byte, after int64, done func(revision int64, err error))
}

// ReservationOptions are the properties of the persistent reservations of a Target's units.
type ReservationOptions struct {
	// Store keeps them through power loss; nil: APTPL is not supported.
	Store ReservationStore
}

const reservationVersion = 2

// reservationRecord is the stored JSON form of a unit's state. For a shared unit it holds the whole
// state and the effects of the latest request. For any other it holds only what outlives power
// loss, so PRGENERATION restarts at zero. RESERVE(6) is never stored.
type reservationRecord struct {
	Version       int                  `json:"version"`
	Generation    uint32               `json:"generation,omitempty"`
	Persist       bool                 `json:"persist,omitempty"` // APTPL
	Type          reservationType      `json:"type,omitempty"`
	Registrations []registrationRecord `json:"registrations,omitempty"`

	After   int64             `json:"after,omitempty"` // revision that the effects apply to
	Notices []attentionRecord `json:"notices,omitempty"`
	Aborts  []nexusRecord     `json:"aborts,omitempty"`

	Modes *modeRecord `json:"modes,omitempty"` // nil if never changed, or saved by an older release

	Marks clearingMarks `json:"marks,omitzero"` // an older release drops them

	wasCompact bool // the previous record; not stored
}

type nexusRecord struct {
	Initiator string `json:"initiator"`
	Target    string `json:"target"`
	Port      uint16 `json:"port"`
}

type registrationRecord struct {
	nexusRecord
	Key    uint64 `json:"key"`
	Holder bool   `json:"holder,omitempty"`
}

type attentionRecord struct {
	nexusRecord
	About attentionKind `json:"about"`
}

func (n nexusID) record() nexusRecord { return nexusRecord{n.initiator, n.target, n.port} }

func (n nexusRecord) id() nexusID {
	return nexusID{initiator: n.Initiator, target: n.Target, port: n.Port}
}

// record returns the state of an unshared unit. Without APTPL it keeps only the mode parameters.
func (r *reservationState) record() *reservationRecord {
	if !r.persist {
		return &reservationRecord{Modes: r.modes.record()}
	}
	rec := r.wholeRecord()
	rec.Generation = 0
	return rec
}

// sharedRecord returns r and the effects of the latest request for the unit's other servers.
func (r *reservationState) sharedRecord(fx *reservationEffects) *reservationRecord {
	rec := r.wholeRecord()
	rec.After = r.revision
	rec.Marks = r.marks
	rec.wasCompact = r.compact
	for _, n := range fx.attentions {
		rec.Notices = append(rec.Notices, attentionRecord{n.nexus.record(), n.kind})
	}
	for _, n := range fx.aborts {
		rec.Aborts = append(rec.Aborts, n.record())
	}
	return rec
}

func (r *reservationState) wholeRecord() *reservationRecord {
	rec := &reservationRecord{Generation: r.generation, Persist: r.persist, Type: r.kind, Modes: r.modes.record()}
	rec.Registrations = make([]registrationRecord, 0, len(r.registrants))
	for _, g := range r.registrants {
		holder := r.kind.allRegistrants() || r.holds(g.nexus)
		rec.Registrations = append(rec.Registrations, registrationRecord{g.nexus.record(), g.key, holder})
	}
	return rec
}

// encodeRecord returns the plain form.
func encodeRecord(rec *reservationRecord) []byte {
	rec.Version = reservationVersion
	p, err := json.Marshal(rec)
	if err != nil {
		panic("scsi: reservation record: " + err.Error()) // no field of it can fail
	}
	return p
}

// restoreReservations decodes a saved state. Without a record it returns the empty state.
func restoreReservations(saved Saved) (*reservationState, error) {
	r, _, err := readReservations(saved)
	return r, err
}

func readReservations(saved Saved) (*reservationState, *reservationRecord, error) {
	r, rec := &reservationState{revision: saved.Revision, compact: saved.IsCompact()}, &reservationRecord{}
	if saved.Record == nil {
		return r, rec, nil
	}
	if err := saved.decode(rec); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrReservationRecord, err)
	}
	if rec.Version != reservationVersion || len(rec.Registrations) > maxRegistrants {
		return nil, nil, fmt.Errorf("%w: version %d, %d registrations", ErrReservationRecord, rec.Version, len(rec.Registrations))
	}
	r.persist, r.generation, r.modes = rec.Persist, rec.Generation, rec.Modes.state()
	r.marks = rec.Marks
	r.registrants = slices.Grow(r.registrants, len(rec.Registrations))
	for _, g := range rec.Registrations {
		r.restore(g, rec.Type)
	}
	if err := r.check(rec); err != nil {
		return nil, nil, err
	}
	return r, rec, nil
}

func (s Saved) decode(rec *reservationRecord) error {
	if s.IsCompact() {
		return decodeCompact(s.Record, rec)
	}
	return json.Unmarshal(s.Record, rec)
}

func (r *reservationState) restore(g registrationRecord, kind reservationType) {
	n := g.id()
	if count := len(r.registrants); count > 0 && r.registrants[count-1].nexus.compare(n) < 0 {
		r.registrants = append(r.registrants, registrant{n, g.Key}) // records are sorted, which saves the search
	} else {
		r.set(n, g.Key)
	}
	if g.Holder {
		r.setReservation(n, kind)
	}
}

// check refuses a record that no sequence of commands leads to.
func (r *reservationState) check(rec *reservationRecord) error {
	holders := 0
	for _, g := range rec.Registrations {
		if g.Key == 0 || g.Initiator == "" {
			return fmt.Errorf("%w: a registration without key or initiator", ErrReservationRecord)
		}
		if g.Holder {
			holders++
		}
	}
	want := 1
	switch {
	case rec.Type == noReservation:
		want = 0
	case !rec.Type.valid():
		return fmt.Errorf("%w: reservation type %d", ErrReservationRecord, rec.Type)
	case rec.Type.allRegistrants():
		want = max(1, len(rec.Registrations))
	}
	if holders != want || len(r.registrants) != len(rec.Registrations) {
		return fmt.Errorf("%w: %d holders of type %d", ErrReservationRecord, holders, rec.Type)
	}
	return nil
}
