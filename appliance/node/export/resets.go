package export

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
	"lunar/iscsi/scsi"
)

var _ scsi.ResetStore = (*reservationStore)(nil)

const (
	// resetLimit bounds the wait of a reset or PREEMPT AND ABORT for the other nodes. Linux gives a reset 30 s.
	resetLimit = 20 * time.Second
	// maxQueuedResets bounds the units whose resets wait for a worker; a target reset adds all its LUNs.
	maxQueuedResets = 1024
	// resetWorkers is the number of resets that run concurrently. Saves do not use these workers, so
	// a reset that waits for a lost node does not delay a reservation.
	resetWorkers = 16
	// maxResetTries bounds how often a reset begins again because another record was saved first.
	maxResetTries = 16
)

// resetRequest is a reset or CLEAR TASK SET of one unit.
type resetRequest struct {
	naa      string
	mark     func(scsi.Saved) ([]byte, error)
	deadline time.Time
	done     func(error)
	due      time.Time // of the response; see recordPacer
}

// SaveReset implements scsi.ResetStore.
func (s *reservationStore) SaveReset(unit string, mark func(scsi.Saved) ([]byte, error), done func(error)) {
	job := resetRequest{naa: naaOf(unit), mark: mark, deadline: time.Now().Add(resetLimit), done: done}
	if err := s.queueReset(job); err != nil {
		done(fmt.Errorf("reset of %s: %w", unit, err))
	}
}

func (s *reservationStore) queueReset(job resetRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return errStopping
	}
	select {
	case s.resets <- job:
		return nil
	default:
		return fmt.Errorf("%d resets are already queued", maxQueuedResets)
	}
}

// runResets serves the queue of resets. Those that are under way fail when ctx ends.
func (s *reservationStore) runResets(ctx context.Context) {
	for job := range s.resets {
		limited, cancel := context.WithDeadline(ctx, job.deadline)
		err := s.reset(limited, &job)
		cancel()
		if err != nil {
			s.tbl.deps.Log.Warn("a reset is rejected, since it may not have reached every node",
				"unit", job.naa, "error", err)
		}
		job.done(err)
		// The number of workers bounds the debt only if a worker also waits beyond the deadline of its reset.
		_ = clock.Sleep(ctx, time.Until(job.due))
	}
}

// reset returns nil once no node can execute a command that it had before.
func (s *reservationStore) reset(ctx context.Context, job *resetRequest) error {
	if !s.nodes.inContact() {
		return errNotInContact
	}
	defer func() { _ = clock.Sleep(ctx, time.Until(job.due)) }()
	revision, err := s.storeReset(ctx, job)
	if err != nil {
		return err
	}
	return s.nodes.awaitReset(ctx, job.naa, revision)
}

// storeReset stores the marked record, applies it here, and returns its revision.
func (s *reservationStore) storeReset(ctx context.Context, job *resetRequest) (int64, error) {
	for range maxResetTries {
		stored, err := s.db.LoadReservations(ctx, job.naa)
		if err != nil {
			return 0, err
		}
		// The new mark replaces that of another node's reset, so this node has to perform that reset first.
		newest := scsi.Saved{Record: stored.Blob, Revision: stored.Revision}
		if err := s.apply(job.naa, newest); err != nil {
			return 0, err
		}
		record, err := job.mark(newest)
		if err != nil {
			return 0, err
		}
		if err := s.admit(job.naa, record, resetChange); err != nil {
			return 0, err
		}
		revision, err := s.swap(ctx, job.naa, newest.Revision, record)
		if errors.Is(err, store.ErrConflict) {
			continue
		}
		if err != nil {
			return 0, err
		}
		job.due = s.resetPace.charge(record, s.nodes.count())
		return revision, s.apply(job.naa, scsi.Saved{Record: record, Revision: revision})
	}
	return 0, scsi.ErrRecordChanged
}
