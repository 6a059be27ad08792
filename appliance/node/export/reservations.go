package export

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"

	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/iscsi/scsi"
)

// maxQueuedSaves bounds the queue of saves. A unit has at most one in progress, so this is also the
// number of units that can change their reservations at the same time.
const maxQueuedSaves = 1024

// reservationStore implements scsi.ReservationStore with the cluster database. Its workers wait for
// the database, so that lanes do not block. A save completes when every other node that serves the
// unit has acknowledged the record.
type reservationStore struct {
	tbl     *Table
	saves   chan saveRequest
	workers sync.WaitGroup

	mu        sync.Mutex              // guards what follows
	applied   map[string]int64        // by NAA: the revision in effect on this node
	unitLocks map[string]*recordLocks // by NAA
}

// recordLocks orders what happens to one unit's record on this node. Nobody holds both.
type recordLocks struct {
	applying sync.Mutex // serializes apply
	writing  sync.Mutex // held from the write of a record until it is known as this node's own
}

type saveRequest struct {
	naa    string
	record []byte
	after  int64
	done   func(int64, error)
}

// saveWorkers is the number of saves that run concurrently.
const saveWorkers = 4

func newReservationStore(tbl *Table) *reservationStore {
	s := &reservationStore{
		tbl: tbl, saves: make(chan saveRequest, maxQueuedSaves),
		applied: map[string]int64{}, unitLocks: map[string]*recordLocks{},
	}
	for range saveWorkers {
		s.workers.Go(s.run)
	}
	return s
}

// close waits for the queued saves. No lane may call Save any more.
func (s *reservationStore) close() {
	close(s.saves)
	s.workers.Wait()
}

func (s *reservationStore) run() {
	for job := range s.saves {
		ctx, cancel := context.WithTimeout(context.Background(), operation.DatabaseTimeout)
		revision, err := s.save(ctx, job)
		cancel()
		job.done(revision, err)
		if err != nil && revision != 0 {
			s.applyStored(job, revision)
		}
	}
}

// applyStored applies a record whose command has failed after it was stored. The unit does not
// publish it then, but the other nodes follow it.
func (s *reservationStore) applyStored(job saveRequest, revision int64) {
	s.mu.Lock()
	if s.applied[job.naa] == revision {
		s.applied[job.naa] = job.after
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), operation.DatabaseTimeout)
	defer cancel()
	if err := s.apply(ctx, job.naa, scsi.Saved{Record: job.record, Revision: revision}); err != nil {
		s.tbl.log.Warn("a change of reservations is stored, but not acknowledged", "unit", job.naa, "error", err)
	}
}

// save returns the record's revision once it is stored, also with an error.
func (s *reservationStore) save(ctx context.Context, job saveRequest) (int64, error) {
	revision, err := s.write(ctx, job)
	if errors.Is(err, store.ErrConflict) {
		return 0, errors.Join(s.refresh(ctx, job.naa), scsi.ErrRecordChanged)
	}
	if err != nil {
		return 0, err
	}
	if err := s.acknowledge(ctx, job.naa, revision); err != nil {
		return revision, err
	}
	if m := s.tbl.membership.Current(); m != nil && m.Shared {
		err = m.Session.AwaitReservations(ctx, job.naa, revision)
	}
	return revision, err
}

// write stores a record. The watch may bring it back before the database answers, and must not take
// it for another node's: the command's sender would get the unit attention that is for the others.
func (s *reservationStore) write(ctx context.Context, job saveRequest) (int64, error) {
	locks := s.locksOf(job.naa)
	locks.writing.Lock()
	defer locks.writing.Unlock()
	revision, err := s.tbl.db.SwapReservations(ctx, job.naa, job.after, job.record)
	if err == nil {
		s.markApplied(job.naa, revision)
	}
	return revision, err
}

// markApplied records that a revision is in effect here, and returns the latest that is.
func (s *reservationStore) markApplied(naa string, revision int64) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.applied[naa] = max(s.applied[naa], revision)
	return s.applied[naa]
}

// acknowledge is markApplied, and publishes that to the other nodes.
func (s *reservationStore) acknowledge(ctx context.Context, naa string, revision int64) error {
	revision = s.markApplied(naa, revision)
	if m := s.tbl.membership.Current(); m != nil && m.Shared {
		return m.Session.AckReservations(ctx, naa, revision)
	}
	return nil
}

// refresh loads and applies a unit's newest record.
func (s *reservationStore) refresh(ctx context.Context, naa string) error {
	r, err := s.tbl.db.LoadReservations(ctx, naa)
	if err != nil {
		return err
	}
	return s.apply(ctx, naa, scsi.Saved{Record: r.Blob, Revision: r.Revision})
}

// apply passes a record to its unit, if this node serves it, and acknowledges the record once it is
// in effect.
func (s *reservationStore) apply(ctx context.Context, naa string, saved scsi.Saved) error {
	locks := s.locksOf(naa)
	locks.writing.Lock()
	known := s.isApplied(naa, saved.Revision)
	locks.writing.Unlock()
	if known {
		return nil
	}
	locks.applying.Lock()
	defer locks.applying.Unlock()
	u := s.tbl.unitByNAA(naa)
	if u == nil || s.isApplied(naa, saved.Revision) {
		return nil
	}
	inEffect := make(chan struct{})
	if err := u.lu.ReservationsChanged(saved, func() { close(inEffect) }); err != nil {
		return err
	}
	select {
	case <-inEffect:
	case <-ctx.Done():
		return fmt.Errorf("reservations of %s: tasks that a preempt ended are still at work: %w", naa, ctx.Err())
	}
	return s.acknowledge(ctx, naa, saved.Revision)
}

func (s *reservationStore) locksOf(naa string) *recordLocks {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unitLocks[naa] == nil {
		s.unitLocks[naa] = new(recordLocks)
	}
	return s.unitLocks[naa]
}

func (s *reservationStore) isApplied(naa string, revision int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.applied[naa] >= revision
}

// follow applies the records that other nodes save, until ctx ends or the watch fails.
func (s *reservationStore) follow(ctx context.Context) error {
	return s.tbl.db.WatchReservations(ctx, func(naa string, blob []byte, revision int64) {
		limited, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
		defer cancel()
		if err := s.apply(limited, naa, scsi.Saved{Record: blob, Revision: revision}); err != nil {
			s.tbl.log.Error("another node's reservations were not taken over", "unit", naa, "error", err)
		}
	})
}

// Load implements scsi.ReservationStore. From then on, saves on other nodes wait for this node's
// acknowledgement.
func (s *reservationStore) Load(unit string) (scsi.Saved, error) {
	ctx, cancel := context.WithTimeout(context.Background(), operation.DatabaseTimeout)
	defer cancel()
	naa := naaOf(unit)
	if m := s.tbl.membership.Current(); m != nil && m.Shared {
		if err := m.Session.AckReservations(ctx, naa, 0); err != nil {
			return scsi.Saved{}, err
		}
	}
	r, err := s.tbl.db.LoadReservations(ctx, naa)
	if err == nil {
		err = s.acknowledge(ctx, naa, r.Revision)
	}
	return scsi.Saved{Record: r.Blob, Revision: r.Revision}, err
}

// Save implements scsi.ReservationStore.
func (s *reservationStore) Save(_ int, unit string, record []byte, after int64, done func(int64, error)) {
	select {
	case s.saves <- saveRequest{naaOf(unit), record, after, done}:
	default:
		done(0, fmt.Errorf("reservations of %s: %d saves wait already: %w", unit, maxQueuedSaves, syscall.EAGAIN))
	}
}

// forget records that this node no longer serves a unit, so that saves stop waiting for it.
func (s *reservationStore) forget(ctx context.Context, naa string) {
	s.mu.Lock()
	delete(s.applied, naa)
	delete(s.unitLocks, naa)
	s.mu.Unlock()
	if s.tbl.shutdown.Draining() {
		return // the end of this node's session has the same effect
	}
	if m := s.tbl.membership.Current(); m != nil && m.Shared {
		if err := m.Session.LeaveReservations(ctx, naa); err != nil {
			s.tbl.log.Warn("the other nodes were not told", "error", err)
		}
	}
}

// renew reloads and acknowledges all records after a lost session.
func (s *reservationStore) renew(ctx context.Context) error {
	s.mu.Lock()
	units := make([]string, 0, len(s.applied))
	for naa := range s.applied {
		units = append(units, naa)
	}
	s.mu.Unlock()
	var errs []error
	for _, naa := range units {
		errs = append(errs, s.refresh(ctx, naa), s.acknowledge(ctx, naa, 0))
	}
	return errors.Join(errs...)
}

// naaOf returns the database key of a unit that the device server names "naa.HEX".
func naaOf(unit string) string { return strings.ToLower(strings.TrimPrefix(unit, "naa.")) }

// RenewReservations acknowledges all reservation records again, after a lost session.
func (tbl *Table) RenewReservations(ctx context.Context) error { return tbl.reservations.renew(ctx) }

// FollowReservations applies the records that other nodes save, until ctx ends or the watch fails.
func (tbl *Table) FollowReservations(ctx context.Context) error { return tbl.reservations.follow(ctx) }

// Close waits for the reservations that are being saved. No lane may run any more.
func (tbl *Table) Close() { tbl.reservations.close() }
