package export

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
	"lunar/iscsi/scsi"
)

const (
	// maxPendingSaves bounds the saves in progress. A unit has at most one, so this is also the
	// number of units that can change their reservations at the same time.
	maxPendingSaves = 1024
	// maxRecordWrites is the number of saves that write to the database concurrently.
	maxRecordWrites = 4
)

var errStopping = fmt.Errorf("this node is stopping: %w", syscall.EAGAIN)

// recordDatabase is the part of the cluster database that holds the units' records.
type recordDatabase interface {
	LoadReservations(ctx context.Context, naa string) (records.Reservations, error)
	ReservationRevisions(ctx context.Context) (map[string]int64, error)
	ReadReservations(ctx context.Context, naas []string, fn func(naa string, r records.Reservations)) error
	SwapReservations(ctx context.Context, naa string, old int64, blob []byte) (int64, error)
	SweepReservations(ctx context.Context) error
	WatchReservations(ctx context.Context, fn func(naa string, blob []byte, revision int64)) error
}

// reservationStore implements scsi.ReservationStore with the cluster database. Its goroutines wait for
// the database, so that lanes do not block. A save completes when every other node that serves the
// unit has acknowledged the record.
type reservationStore struct {
	tbl   *Table
	db    recordDatabase
	nodes otherNodes

	lifetime context.Context // ends at close
	stop     context.CancelFunc
	workers  sync.WaitGroup
	writes   chan struct{} // has an element for each save that writes
	resets   chan resetRequest

	space recordSpace
	// Preemptions and resets have their own rates, so that a flood of other changes delays no fencing.
	changePace, preemptionPace, resetPace recordPacer

	announcing sync.Mutex // held while the expected units are published

	mu          sync.Mutex // guards what follows
	closed      bool
	saves       int                     // in progress
	applied     map[string]int64        // by NAA of each unit that is served: the revision in effect
	holds       map[string][]*ackHold   // by NAA; no entry is empty
	unpublished map[string]bool         // by NAA, while a goroutine publishes: whether there is a further change
	unitLocks   map[string]*recordLocks // by NAA, while they are in use
	renewedIn   sessionIncarnation      // in which renew last succeeded

	expected  []string                 // sorted NAAs that the next Load announces
	announced map[string]*announcement // by NAA, until the unit is loaded
	// storedUnder has the lease of each acknowledgement that may be in the database. It is 0 from the start of an
	// attempt to change the acknowledgement until an attempt succeeds.
	storedUnder map[string]elections.AckLease
	// failedAcks has, by NAA, the last incarnation in which a failed acknowledgement may still commit.
	failedAcks map[string]sessionIncarnation
}

// recordLocks orders what happens to one unit's record on this node. Nobody holds two of a unit's locks.
type recordLocks struct {
	applying      sync.Mutex // serializes apply and retire
	writing       sync.Mutex // held from the write of a record until it is known as this node's own
	acknowledging sync.Mutex // keeps the acknowledgements in order

	users int // reservationStore.mu guards it
}

type saveRequest struct {
	naa    string
	record []byte
	after  int64
	done   func(int64, error)
	source *scsi.LogicalUnit // applies the record by itself; nil: no unit does
	stored func(int64)       // see scsi.RecordChange.Stored
	aborts bool
	kind   changeKind
	due    time.Time // of the response; see recordPacer
}

func newReservationStore(tbl *Table, db recordDatabase, nodes otherNodes) *reservationStore {
	ctx, stop := context.WithCancel(context.Background())
	s := &reservationStore{
		tbl: tbl, db: db, nodes: nodes, lifetime: ctx, stop: stop,
		writes: make(chan struct{}, maxRecordWrites), resets: make(chan resetRequest, maxQueuedResets),
		applied: map[string]int64{}, holds: map[string][]*ackHold{},
		unpublished: map[string]bool{}, unitLocks: map[string]*recordLocks{}, announced: map[string]*announcement{},
		storedUnder: map[string]elections.AckLease{}, failedAcks: map[string]sessionIncarnation{},
	}
	s.space.reset()
	for range resetWorkers {
		s.workers.Go(func() { s.runResets(ctx) })
	}
	return s
}

// close fails the saves and resets in progress, and waits until each is answered. Later ones fail at once.
func (s *reservationStore) close() {
	s.mu.Lock()
	if !s.closed {
		s.closed = true
		close(s.resets)
	}
	s.mu.Unlock()
	s.stop()
	s.workers.Wait()
}

// startSave gives the save a goroutine, so that its wait for the other nodes delays no other unit.
func (s *reservationStore) startSave(job *saveRequest) error {
	limit := operation.DatabaseTimeout
	if job.aborts {
		limit = resetLimit
	}
	deadline := time.Now().Add(limit)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		return errStopping
	case s.saves >= maxPendingSaves:
		return fmt.Errorf("%d saves are already queued: %w", maxPendingSaves, syscall.EAGAIN)
	}
	s.saves++
	s.workers.Go(func() {
		ctx, cancel := context.WithDeadline(s.lifetime, deadline)
		defer cancel()
		revision, err := s.save(ctx, job)
		if err == nil {
			_ = clock.Sleep(ctx, time.Until(job.due))
		}
		s.mu.Lock()
		s.saves--
		s.mu.Unlock()
		job.done(revision, err)
		if err != nil && revision != 0 {
			s.applyStored(job, revision)
		}
	})
	return nil
}

// applyStored applies a record whose command has failed after it was stored. The unit does not
// publish it then, but the other nodes follow it.
func (s *reservationStore) applyStored(job *saveRequest, revision int64) {
	s.mu.Lock()
	if s.applied[job.naa] == revision {
		s.applied[job.naa] = job.after
	}
	s.mu.Unlock()
	if err := s.apply(job.naa, scsi.Saved{Record: job.record, Revision: revision}); err != nil {
		s.tbl.deps.Log.Warn("a reservation change was stored, but not acknowledged", "unit", job.naa, "error", err)
	}
}

// save returns the record's revision once it is stored, also with an error.
func (s *reservationStore) save(ctx context.Context, job *saveRequest) (int64, error) {
	revision, err := s.write(ctx, job)
	switch {
	case errors.Is(err, store.ErrConflict):
		return 0, errors.Join(s.refresh(ctx, job.naa), scsi.ErrRecordChanged)
	case err != nil:
		return 0, err
	case job.aborts:
		return revision, s.nodes.awaitPreemption(ctx, job.naa, revision)
	}
	return revision, s.nodes.awaitApplied(ctx, job.naa, revision)
}

// write stores a record. The watch may bring it back before the database answers, and must not take
// it for another node's: the command's sender would get the unit attention that is for the others.
func (s *reservationStore) write(ctx context.Context, job *saveRequest) (int64, error) {
	select {
	case s.writes <- struct{}{}:
		defer func() { <-s.writes }()
	case <-ctx.Done():
		return 0, fmt.Errorf("save reservations of %s: the database is too slow: %w", job.naa, syscall.EAGAIN)
	}
	pacer := &s.changePace
	if job.kind == preemptionChange {
		pacer = &s.preemptionPace
	}
	if pacer.overdrawn() {
		return 0, fmt.Errorf("reservations change too often: %w", syscall.EAGAIN)
	}
	if err := s.admit(job.naa, job.record, job.kind); err != nil {
		return 0, err
	}
	locks, put := s.locksOf(job.naa)
	defer put()
	locks.writing.Lock()
	defer locks.writing.Unlock()
	revision, err := s.swap(ctx, job.naa, job.after, job.record)
	if err != nil {
		return 0, err
	}
	if job.stored != nil {
		job.stored(revision)
	}
	job.due = pacer.charge(job.record, s.nodes.count())
	// The source may have been retired. A unit that serves the image again may then have loaded the previous
	// record, so the watch must bring it this record. A unit that is opened after this check loads this record.
	own := s.tbl.serves(job.source)
	s.mu.Lock()
	defer s.mu.Unlock()
	// A unit that is not served gets no acknowledgement, or saves would wait for this node forever.
	if before, served := s.applied[job.naa]; served && own {
		s.applied[job.naa] = max(before, revision)
		s.publishSoon(job.naa)
	}
	return revision, nil
}

// swap replaces a record in the database. If the database is full, its error makes the command end with BUSY.
func (s *reservationStore) swap(ctx context.Context, naa string, after int64, record []byte) (int64, error) {
	revision, err := s.db.SwapReservations(ctx, naa, after, record)
	switch {
	case errors.Is(err, store.ErrFull):
		s.space.refusals.Add(1)
		return 0, fmt.Errorf("%w: %w", err, syscall.EAGAIN)
	case err != nil:
		return 0, err
	}
	s.space.note(naa, scsi.Saved{Record: record, Revision: revision})
	return revision, nil
}

// markApplied records that a revision is in effect here, and reports whether it is new.
func (s *reservationStore) markApplied(naa string, revision int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.applied[naa]
	s.applied[naa] = max(before, revision)
	return revision > before
}

// refresh loads and applies a unit's newest record.
func (s *reservationStore) refresh(ctx context.Context, naa string) error {
	r, err := s.db.LoadReservations(ctx, naa)
	if err != nil {
		return err
	}
	return s.apply(naa, scsi.Saved{Record: r.Blob, Revision: r.Revision})
}

// apply passes a record to its unit, if this node serves it, and has it acknowledged as the tasks that it
// aborts end. It does not wait for them, so that a slow disk delays no other unit. It fails only if the record
// is unreadable.
func (s *reservationStore) apply(naa string, saved scsi.Saved) error {
	locks, put := s.locksOf(naa)
	defer put()
	defer s.followRetired(naa, saved) // last, since the unit may be retired meanwhile
	s.followAnnounced(naa, saved.Revision)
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
	applied, settled := s.hold(naa, false)
	if err := u.lu.ApplyRecord(saved, applied, settled); err != nil {
		settled()
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.applied[naa] = max(s.applied[naa], saved.Revision)
	s.publishSoon(naa)
	return nil
}

// locksOf returns a unit's locks. The caller calls put when it no longer uses them.
func (s *reservationStore) locksOf(naa string) (locks *recordLocks, put func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if locks = s.unitLocks[naa]; locks == nil {
		locks = new(recordLocks)
		s.unitLocks[naa] = locks
	}
	locks.users++
	return locks, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if locks.users--; locks.users == 0 {
			delete(s.unitLocks, naa)
		}
	}
}

func (s *reservationStore) isApplied(naa string, revision int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.applied[naa] >= revision
}

// follow applies the records that other nodes save, until ctx ends or the watch fails.
func (s *reservationStore) follow(ctx context.Context) error {
	s.space.reset()
	return s.db.WatchReservations(ctx, func(naa string, blob []byte, revision int64) {
		saved := scsi.Saved{Record: blob, Revision: revision}
		s.space.note(naa, saved)
		if err := s.apply(naa, saved); err != nil {
			s.tbl.deps.Log.Error("cannot apply another node's SCSI reservations", "unit", naa, "error", err)
		}
	})
}

// Load implements scsi.ReservationStore. From then on, saves on other nodes wait for this node's
// acknowledgement.
func (s *reservationStore) Load(unit string) (scsi.Saved, error) {
	s.publishExpected()
	ctx, cancel := context.WithTimeout(context.Background(), operation.DatabaseTimeout)
	defer cancel()
	naa := naaOf(unit)
	if !s.beginServing(naa) {
		if err := s.publish(ctx, naa); err != nil {
			return scsi.Saved{}, err
		}
	}
	r, err := s.db.LoadReservations(ctx, naa)
	if err == nil && s.markApplied(naa, r.Revision) {
		err = s.publish(ctx, naa)
	}
	return scsi.Saved{Record: r.Blob, Revision: r.Revision}, err
}

// Save implements scsi.ReservationStore.
func (s *reservationStore) Save(lane int, unit string, record []byte, after int64, done func(int64, error)) {
	s.SaveChange(lane, scsi.RecordChange{Unit: unit, Record: record, After: after}, done)
}

// SaveChange implements scsi.ResetStore.
func (s *reservationStore) SaveChange(_ int, c scsi.RecordChange, done func(int64, error)) {
	job := &saveRequest{
		naa: naaOf(c.Unit), record: c.Record, after: c.After, done: done, source: c.Source,
		stored: c.Stored, aborts: c.Aborts, kind: kindOf(c),
	}
	if err := s.startSave(job); err != nil {
		job.done(0, fmt.Errorf("reservations of %s: %w", job.naa, err))
	}
}

// naaOf returns the database key of a unit that the device server names "naa.HEX".
func naaOf(unit string) string { return strings.ToLower(strings.TrimPrefix(unit, "naa.")) }

// RenewReservations applies the records that this node has missed without a session.
func (tbl *Table) RenewReservations(ctx context.Context) error { return tbl.reservations.renew(ctx) }

// FollowReservations applies the records that other nodes save, until ctx ends or the watch fails.
func (tbl *Table) FollowReservations(ctx context.Context) error { return tbl.reservations.follow(ctx) }

// Close fails the resets and the changes of reservations in progress, and waits until each has passed its
// response to its lane. So it has to precede the end of the engine.
func (tbl *Table) Close() { tbl.reservations.close() }
