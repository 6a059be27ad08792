package export

import (
	"context"
	"errors"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
	"lunar/iscsi/scsi"
)

// maintenanceInterval is the pause between two rounds of MaintainReservations.
const maintenanceInterval = 2 * time.Second

// MaintainReservations keeps this node's acknowledgements alive, and frees the space of unused records when it
// runs out, until ctx ends.
func (tbl *Table) MaintainReservations(ctx context.Context) {
	for {
		if err := tbl.reservations.maintain(ctx); err != nil {
			tbl.deps.Log.Debug("the maintenance of reservations has failed, and will be repeated", "error", err)
		}
		if clock.Sleep(ctx, maintenanceInterval) != nil {
			return
		}
	}
}

func (s *reservationStore) maintain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	try, end := context.WithTimeout(ctx, publishTry) // it holds locks for which renew may wait
	defer end()
	err := s.restoreAcknowledgements(try)
	if s.space.sweepDue.Swap(false) {
		err = errors.Join(err, s.db.SweepReservations(ctx))
	}
	return err
}

// renew applies the records that were saved while this node had no session, and so aborts the commands of the units
// that were reset meanwhile. Like Load it acknowledges before it loads: a record that is saved in between
// would otherwise neither be loaded nor wait for this node.
//
// All I/O waits meanwhile. With retained acknowledgements renew makes one write, however many units there are.
func (s *reservationStore) renew(ctx context.Context) error {
	now := s.nodes.incarnation()
	s.mu.Lock()
	renewed := now.number != 0 && s.renewedIn == now
	s.mu.Unlock()
	if renewed {
		return nil
	}
	if err := s.restoreAcknowledgements(ctx); err != nil {
		return err
	}
	if err := s.applyMissed(ctx); err != nil {
		return err
	}
	s.awaitAborts(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.renewedIn = now
	return nil
}

// restoreAcknowledgements makes the other nodes wait for this node on all units that it serves.
func (s *reservationStore) restoreAcknowledgements(ctx context.Context) error {
	now := s.nodes.incarnation()
	current, err := s.nodes.bind(ctx)
	if err != nil {
		return err
	}
	var units []string
	s.mu.Lock()
	for naa, failedIn := range s.failedAcks {
		// The attempt can no longer commit, but it may have replaced a later acknowledgement and its lease.
		if now.number != 0 && (failedIn.session != now.session || failedIn.number < now.number) {
			s.storedUnder[naa] = 0
			delete(s.failedAcks, naa)
		}
	}
	for naa, id := range s.storedUnder {
		if id != current {
			units = append(units, naa)
		}
	}
	s.mu.Unlock()
	slices.Sort(units)
	return s.publishAll(ctx, units)
}

// applyMissed loads and applies the records that are newer than those in effect here. After a failure, the
// next attempt loads only the remaining records.
func (s *reservationStore) applyMissed(ctx context.Context) error {
	revisions, err := s.db.ReservationRevisions(ctx)
	if err != nil {
		return err
	}
	var missed []string
	s.mu.Lock()
	for naa, revision := range revisions {
		if applied, served := s.applied[naa]; applied < revision && (served || len(s.holds[naa]) > 0) {
			missed = append(missed, naa)
		}
	}
	s.mu.Unlock()
	if len(missed) == 0 {
		return nil
	}
	slices.Sort(missed)
	return s.db.ReadReservations(ctx, missed, func(naa string, r records.Reservations) {
		if err := s.apply(naa, scsi.Saved{Record: r.Blob, Revision: r.Revision}); err != nil {
			// The record is unreadable. A retry would not help, and would keep the node from serving other units.
			s.tbl.deps.Log.Error("cannot apply another node's SCSI reservations", "unit", naa, "error", err)
		}
	})
}

// awaitAborts waits for the tasks that records have aborted, for abortLimit at most: some of them may
// end only when I/O has resumed. A retired unit does not count, since it starts no I/O when the others resume.
func (s *reservationStore) awaitAborts(ctx context.Context) {
	const poll = 10 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, abortLimit)
	defer cancel()
	for s.isAborting() {
		if clock.Sleep(ctx, poll) != nil {
			return
		}
	}
}

func (s *reservationStore) isAborting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, holds := range s.holds {
		if slices.ContainsFunc(holds, func(h *ackHold) bool { return !h.retired }) {
			return true
		}
	}
	return false
}
