package export

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"lunar/internal/pace"
	"lunar/iscsi/scsi"
)

// Hosts decide how large the units' records are and how often they change. These bounds keep them from filling the
// database, which would stop all elections. The database stores 4 bytes for every 3 bytes counted here.
const (
	// A new registration must leave its record within these sizes. Both leave room for any other change.
	maxCompactRecord = 256 << 10
	maxPlainRecord   = 600 << 10
	// maxRegistrationSpace is the size of all records up to which new registrations are accepted.
	maxRegistrationSpace = 40 << 20
	// maxRecordSpace is the size of all records up to which other changes may enlarge a record.
	maxRecordSpace = 56 << 20

	// recordRate is the bytes of records that all nodes together write in a second. It lets compaction keep up.
	recordRate = 6 << 20
	// minRecordRate is the least share of a node. It completes a target reset in time.
	minRecordRate = 384 << 10
	// maxTurnWait bounds the wait of a write for the writes before it.
	maxTurnWait = 5 * time.Second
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
	revision   int64
	bytes      int
	expandable bool // it is compact, and not known to be too large for the plain form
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
	sp.sizes[naa] = recordSize{saved.Revision, len(saved.Record), saved.IsCompact()}
}

// fits reports whether a unit's new record keeps the total within limit, or at least does not raise the total.
func (sp *recordSpace) fits(naa string, record []byte, limit int) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	growth := len(record) - sp.sizes[naa].bytes
	return growth <= 0 || sp.total+growth <= limit
}

// admit refuses a record for which there is no room. registers is set if the record has a new registration.
func (s *reservationStore) admit(naa string, record []byte, registers bool) error {
	limit := maxRecordSpace
	refusal := error(syscall.EAGAIN)
	if registers {
		limit = maxRegistrationSpace
		refusal = scsi.ErrNoRegistrationSpace
	}
	tooLarge := len(record) > maxPlainRecord
	if (scsi.Saved{Record: record}).IsCompact() {
		tooLarge = len(record) > maxCompactRecord || !s.AllReadCompact()
	}
	if !s.space.fits(naa, record, limit) {
		s.space.sweepDue.Store(true)
	} else if !registers || !tooLarge {
		return nil
	}
	s.space.refusals.Add(1)
	return fmt.Errorf("reservations of %s: no room for a record of %d bytes: %w", naa, len(record), refusal)
}

// RefusedReservations counts the changes of reservations for which there was no room.
func (tbl *Table) RefusedReservations() uint64 { return tbl.reservations.space.refusals.Load() }

// recordPacer holds writes to this node's share of recordRate. They take turns, so that a write which gives up has
// used none of the rate.
type recordPacer struct {
	turn  chan struct{}
	pacer *pace.Pacer
}

func newRecordPacer() recordPacer {
	return recordPacer{turn: make(chan struct{}, 1), pacer: pace.New(recordRate)}
}

// wait returns when a record may be written. Its error makes the command end with BUSY.
func (p recordPacer) wait(ctx context.Context, record []byte, nodes int) error {
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
		p.pacer.SetRate(int64(max(recordRate/nodes, minRecordRate)))
		if p.pacer.Wait(ctx, int64(len(record))) == nil {
			return nil
		}
	case <-time.After(maxTurnWait):
	case <-ctx.Done():
	}
	return fmt.Errorf("reservations change too often: %w", syscall.EAGAIN)
}
