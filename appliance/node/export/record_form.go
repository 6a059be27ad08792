package export

import (
	"context"
	"time"

	"lunar/internal/clock"
	"lunar/iscsi/scsi"
)

var _ scsi.CompactStore = (*reservationStore)(nil)

const (
	maxExpandedRecord = 767 << 10 // what older releases can store
	maxExpandedSpace  = 32 << 20  // leaves room for registrations
)

// AllReadCompact implements scsi.CompactStore. An older node may appear at any time, but it neither opens a unit whose
// record it cannot read, nor acknowledges such a record.
func (s *reservationStore) AllReadCompact() bool {
	return s.allUpgraded.Load() && !s.nodes.olderPresent()
}

// expandRecords rewrites the compact records for a node that has joined with an older release, or has gone back to it.
func (s *reservationStore) expandRecords(ctx context.Context) error {
	for _, naa := range s.space.expandable() {
		stored, err := s.db.LoadReservations(ctx, naa)
		if err != nil {
			return err
		}
		saved := scsi.Saved{Record: stored.Blob, Revision: stored.Revision}
		if !saved.IsCompact() {
			continue // another node was faster
		}
		plain, err := saved.Expand()
		if err != nil || len(plain) > maxExpandedRecord || !s.space.fits(naa, plain, maxExpandedSpace) {
			s.tbl.log.Warn("a LUN has too many registrations for the nodes of older releases", "unit", naa)
			s.space.keepCompact(naa, saved.Revision)
			continue
		}
		if _, err := s.swap(ctx, naa, saved.Revision, plain); err != nil {
			return err
		}
		if err := clock.Sleep(ctx, time.Until(s.changePace.charge(plain, s.nodes.count()))); err != nil {
			return err
		}
	}
	return nil
}

func (sp *recordSpace) expandable() (units []string) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	for naa, size := range sp.sizes {
		if size.expandable {
			units = append(units, naa)
		}
	}
	return units
}

// keepCompact ends the attempts to expand that revision of a record.
func (sp *recordSpace) keepCompact(naa string, revision int64) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if size := sp.sizes[naa]; size.revision == revision {
		size.expandable = false
		sp.sizes[naa] = size
	}
}
