package export

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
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

	resets     chan resetRequest
	stopResets context.CancelFunc

	mu        sync.Mutex              // guards what follows
	applied   map[string]int64        // by NAA: the revision in effect on this node
	unitLocks map[string]*recordLocks // by NAA
	renewedIn sessionIncarnation      // in which renew last succeeded
}

// sessionIncarnation identifies an incarnation also across a change of the cluster.
type sessionIncarnation struct {
	session *elections.Session
	number  uint64
}

// recordLocks orders what happens to one unit's record on this node. Nobody holds both applying and
// writing; acknowledging is taken last.
type recordLocks struct {
	applying sync.Mutex // serializes apply
	writing  sync.Mutex // held from the write of a record until it is known as this node's own

	acknowledging sync.Mutex // keeps the acknowledgements in order
	// aborting has, for each record whose aborted tasks have not all ended, the revision that was in
	// effect before the record. reservationStore.mu guards it.
	aborting []int64
}

type saveRequest struct {
	naa    string
	record []byte
	after  int64
	done   func(int64, error)
	aborts bool // see SaveAborting
}

// saveWorkers is the number of saves that run concurrently.
const saveWorkers = 4

func newReservationStore(tbl *Table) *reservationStore {
	ctx, stop := context.WithCancel(context.Background())
	s := &reservationStore{
		tbl: tbl, saves: make(chan saveRequest, maxQueuedSaves),
		resets: make(chan resetRequest, maxQueuedResets), stopResets: stop,
		applied: map[string]int64{}, unitLocks: map[string]*recordLocks{},
	}
	for range saveWorkers {
		s.workers.Go(s.run)
	}
	for range resetWorkers {
		s.workers.Go(func() { s.runResets(ctx) })
	}
	return s
}

// close waits for the queued saves. No lane may call Save or SaveReset any more.
func (s *reservationStore) close() {
	s.stopResets()
	close(s.resets)
	close(s.saves)
	s.workers.Wait()
}

func (s *reservationStore) run() {
	for job := range s.saves {
		limit := operation.DatabaseTimeout
		if job.aborts {
			limit = resetLimit
		}
		ctx, cancel := context.WithTimeout(context.Background(), limit)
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
		if job.aborts {
			return revision, awaitAllNodes(ctx, m, job.naa, revision)
		}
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

// markApplied records that a revision is in effect here.
func (s *reservationStore) markApplied(naa string, revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.applied[naa] = max(s.applied[naa], revision)
}

// acknowledge is markApplied, and publishes that to the other nodes.
func (s *reservationStore) acknowledge(ctx context.Context, naa string, revision int64) error {
	s.markApplied(naa, revision)
	return s.publishApplied(ctx, naa, s.locksOf(naa))
}

// publishApplied tells the other nodes which revision they may rely on here.
func (s *reservationStore) publishApplied(ctx context.Context, naa string, locks *recordLocks) error {
	locks.acknowledging.Lock()
	defer locks.acknowledging.Unlock()
	revision, served := s.settledRevision(naa, locks)
	if m := s.tbl.membership.Current(); served && m != nil && m.Shared {
		return m.Session.AckReservations(ctx, naa, revision)
	}
	return nil
}

// settledRevision returns the latest revision up to which all aborted tasks have ended. An
// acknowledgement covers all earlier revisions. If it were simply the applied revision, an unrelated
// later record would complete a reset or a PREEMPT AND ABORT while an aborted write is still with the
// disk. A record may also bring the aborts of records that this node has missed, so those are held
// back too. TestAcknowledgementWaitsForAbortedTasks shows both cases.
func (s *reservationStore) settledRevision(naa string, locks *recordLocks) (revision int64, served bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	revision, served = s.applied[naa]
	for _, before := range locks.aborting {
		revision = min(revision, before)
	}
	return revision, served
}

// holdAcknowledgements keeps the revisions after the applied revision from being acknowledged until
// release is called. released ends then.
func (s *reservationStore) holdAcknowledgements(
	naa string, locks *recordLocks,
) (released context.Context, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.applied[naa]
	locks.aborting = append(locks.aborting, before)
	released, cancel := context.WithCancel(context.Background())
	return released, func() {
		defer cancel()
		s.mu.Lock()
		defer s.mu.Unlock()
		i := slices.Index(locks.aborting, before)
		locks.aborting = slices.Delete(locks.aborting, i, i+1)
	}
}

// refresh loads and applies a unit's newest record.
func (s *reservationStore) refresh(ctx context.Context, naa string) error {
	r, err := s.tbl.db.LoadReservations(ctx, naa)
	if err != nil {
		return err
	}
	return s.apply(ctx, naa, scsi.Saved{Record: r.Blob, Revision: r.Revision})
}

// apply passes a record to its unit, if this node serves it, and acknowledges the record once the
// tasks that it aborts have ended. It does not wait for them, so that a slow disk delays no other unit.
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
	aborted, release := s.holdAcknowledgements(naa, locks)
	if err := u.lu.ReservationsChanged(saved, release); err != nil {
		release()
		return err
	}
	s.markApplied(naa, saved.Revision)
	if aborted.Err() != nil {
		return s.publishApplied(ctx, naa, locks)
	}
	context.AfterFunc(aborted, func() { //nolint:contextcheck // aborted is only a signal
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
		defer cancel()
		if err := s.publishApplied(limited, naa, locks); err != nil {
			s.tbl.log.Warn("the other nodes were not told that aborted commands have ended", "unit", naa, "error", err)
		}
	})
	return nil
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
	s.enqueue(saveRequest{naa: naaOf(unit), record: record, after: after, done: done})
}

// SaveAborting implements scsi.ResetStore.
func (s *reservationStore) SaveAborting(_ int, unit string, record []byte, after int64, done func(int64, error)) {
	s.enqueue(saveRequest{naa: naaOf(unit), record: record, after: after, done: done, aborts: true})
}

func (s *reservationStore) enqueue(job saveRequest) {
	select {
	case s.saves <- job:
	default:
		job.done(0, fmt.Errorf("reservations of %s: %d saves wait already: %w", job.naa, maxQueuedSaves, syscall.EAGAIN))
	}
}

// forget records that this node no longer serves a unit, so that saves stop waiting for it.
func (s *reservationStore) forget(ctx context.Context, naa string) {
	locks := s.locksOf(naa) // no acknowledgement may follow, or saves would wait for this node forever
	locks.applying.Lock()
	defer locks.applying.Unlock()
	locks.acknowledging.Lock()
	defer locks.acknowledging.Unlock()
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

// renew reloads and acknowledges all records after a lost session, and so aborts the commands of the units
// that were reset meanwhile. Like Load it acknowledges before it loads: a record that is saved in between
// would otherwise neither be loaded nor wait for this node.
func (s *reservationStore) renew(ctx context.Context) error {
	var now sessionIncarnation
	if m := s.tbl.membership.Current(); m != nil {
		now = sessionIncarnation{m.Session, m.Session.Incarnation()}
	}
	s.mu.Lock()
	renewed := now.number != 0 && s.renewedIn == now
	units := make([]string, 0, len(s.applied))
	for naa := range s.applied {
		units = append(units, naa)
	}
	s.mu.Unlock()
	if renewed {
		return nil
	}
	for _, naa := range units {
		if err := s.publishApplied(ctx, naa, s.locksOf(naa)); err != nil {
			return err
		}
		if err := s.refresh(ctx, naa); errors.Is(err, scsi.ErrReservationRecord) {
			// A retry would not help, and would keep the node from serving its other units.
			s.tbl.log.Error("another node's reservations were not taken over", "unit", naa, "error", err)
		} else if err != nil {
			return err
		}
	}
	s.awaitAborts(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.renewedIn = now
	return nil
}

// awaitAborts waits for the tasks that records have aborted, for abortLimit at most: some of them may
// end only when I/O has resumed.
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
	for _, locks := range s.unitLocks {
		if len(locks.aborting) > 0 {
			return true
		}
	}
	return false
}

// naaOf returns the database key of a unit that the device server names "naa.HEX".
func naaOf(unit string) string { return strings.ToLower(strings.TrimPrefix(unit, "naa.")) }

// RenewReservations acknowledges all reservation records again, after a lost session.
func (tbl *Table) RenewReservations(ctx context.Context) error { return tbl.reservations.renew(ctx) }

// FollowReservations applies the records that other nodes save, until ctx ends or the watch fails.
func (tbl *Table) FollowReservations(ctx context.Context) error { return tbl.reservations.follow(ctx) }

// Close waits for the reservations that are being saved. No lane may run any more.
func (tbl *Table) Close() { tbl.reservations.close() }
