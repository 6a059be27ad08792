package export

import (
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"

	"lunar/iscsi/scsi"
)

// Hosts decide how large the units' records are. These bounds keep them from filling the
// database, which would stop all elections. The database stores 4 bytes for every 3 bytes counted here.
const (
	// A new registration must leave its record within this size, which leaves room for any other change.
	maxRecordSize = 256 << 10
	// maxRegistrationSpace is the size of all records up to which new registrations are accepted.
	maxRegistrationSpace = 40 << 20
	// maxRecordSpace is the size of all records up to which other changes may enlarge a record. Preemptions and
	// resets are exempt: they add only their marks and their effects, which the next record drops.
	maxRecordSpace = 96 << 20
)

// recordSpace knows the sizes of all records, as far as this node has seen them. The totals can therefore be exceeded
// by the writes that are under way.
type recordSpace struct {
	refusals atomic.Uint64
	sweepDue atomic.Bool // the total has caused a refusal

	mu    sync.Mutex // guards what follows
	sizes map[string]recordSize
	total int
}

type recordSize struct {
	revision int64
	bytes    int
}

// reset forgets all records, since the next watch may follow another database.
func (sp *recordSpace) reset() {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.sizes = map[string]recordSize{}
	sp.total = 0
}

// note counts a record that is stored, or the deletion of a record.
func (sp *recordSpace) note(naa string, saved scsi.Saved) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	before := sp.sizes[naa]
	if saved.Revision <= before.revision {
		return
	}
	sp.total += len(saved.Record) - before.bytes
	if saved.Record == nil {
		delete(sp.sizes, naa)
		return
	}
	sp.sizes[naa] = recordSize{saved.Revision, len(saved.Record)}
}

// fits reports whether a unit's new record keeps the total within limit, or at least does not raise the total.
func (sp *recordSpace) fits(naa string, record []byte, limit int) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	growth := len(record) - sp.sizes[naa].bytes
	return growth <= 0 || sp.total+growth <= limit
}

// changeKind selects the bounds and the rate of a change.
type changeKind int

const (
	otherChange changeKind = iota
	registrationChange
	preemptionChange
	resetChange
)

func kindOf(c scsi.RecordChange) changeKind {
	switch {
	case c.Registers:
		return registrationChange
	case c.Preempts || c.Aborts:
		return preemptionChange
	}
	return otherChange
}

var _ scsi.CompactStore = (*reservationStore)(nil)

// AllReadCompact implements scsi.CompactStore.
func (*reservationStore) AllReadCompact() bool { return true }

// admit refuses a record for which there is no room.
func (s *reservationStore) admit(naa string, record []byte, kind changeKind) error {
	refused := false
	refusal := error(syscall.EAGAIN)
	full := kind == otherChange && !s.space.fits(naa, record, maxRecordSpace)
	if kind == registrationChange {
		refusal = scsi.ErrNoRegistrationSpace
		refused = len(record) > maxRecordSize
		full = !s.space.fits(naa, record, maxRegistrationSpace)
	}
	if full {
		s.space.sweepDue.Store(true)
	} else if !refused {
		return nil
	}
	s.space.refusals.Add(1)
	return fmt.Errorf("reservations of %s: no space for a record of %d bytes: %w", naa, len(record), refusal)
}

// RefusedReservations counts the changes of reservations for which there was no room.
func (tbl *Table) RefusedReservations() uint64 { return tbl.reservations.space.refusals.Load() }
