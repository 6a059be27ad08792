package export

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/lease"
	"lunar/datapath/volume"
	"lunar/iscsi/scsi"
)

var _ scsi.ResetStore = (*reservationStore)(nil)

const (
	// resetLimit bounds the wait of a reset or PREEMPT AND ABORT for the other nodes. Linux gives a reset 30 s.
	resetLimit = 20 * time.Second
	// maxQueuedResets bounds the units whose resets wait for a worker; a target reset adds all its LUNs.
	maxQueuedResets = 1024
	// resetWorkers is the number of resets that run concurrently. Saves have workers of their own, so
	// a reset that waits for a lost node does not delay a reservation.
	resetWorkers = 16
	// maxResetTries bounds how often a reset begins again because another record was saved first.
	maxResetTries = 16
)

var errNotInContact = errors.New("this node has no contact with the cluster")

// resetRequest is a reset or CLEAR TASK SET of one unit.
type resetRequest struct {
	naa      string
	mark     func(scsi.Saved) ([]byte, error)
	deadline time.Time
	done     func(error)
}

// SaveReset implements scsi.ResetStore.
func (s *reservationStore) SaveReset(unit string, mark func(scsi.Saved) ([]byte, error), done func(error)) {
	select {
	case s.resets <- resetRequest{naaOf(unit), mark, time.Now().Add(resetLimit), done}:
	default:
		done(fmt.Errorf("reset of %s: %d resets wait already", unit, maxQueuedResets))
	}
}

// runResets serves the queue of resets. Those that are under way fail when ctx ends.
func (s *reservationStore) runResets(ctx context.Context) {
	for job := range s.resets {
		limited, cancel := context.WithDeadline(ctx, job.deadline)
		err := s.reset(limited, job)
		cancel()
		if err != nil {
			s.tbl.log.Warn("a reset is rejected, since it may not have reached every node",
				"unit", job.naa, "error", err)
		}
		job.done(err)
	}
}

// reset returns nil once no node can execute a command that it had before.
func (s *reservationStore) reset(ctx context.Context, job resetRequest) error {
	m := s.tbl.membership.Current()
	if m == nil || s.tbl.membership.CheckReady() != nil || m.Isolated() || m.Session.Incarnation() == 0 {
		return errNotInContact
	}
	revision, err := s.storeReset(ctx, job)
	if err != nil {
		return err
	}
	if err := awaitAllNodes(ctx, m, job.naa, revision); err != nil {
		return err
	}
	// An older node acknowledges the record, but aborts nothing.
	return s.tbl.require(ctx, api.FeatureClusterResets)
}

// awaitAllNodes waits until each node has ended the commands that a record aborts, or can no longer write.
func awaitAllNodes(ctx context.Context, m *lease.Membership, naa string, revision int64) error {
	var others []string
	for _, member := range m.Others() {
		others = append(others, member.Name)
	}
	return m.Elections.AwaitReset(ctx, naa, revision, others, volume.MaxWriteWait)
}

// storeReset stores the marked record, applies it here, and returns its revision.
func (s *reservationStore) storeReset(ctx context.Context, job resetRequest) (int64, error) {
	for range maxResetTries {
		stored, err := s.tbl.db.LoadReservations(ctx, job.naa)
		if err != nil {
			return 0, err
		}
		// The new mark replaces that of another node's reset, so this node has to perform that reset first.
		newest := scsi.Saved{Record: stored.Blob, Revision: stored.Revision}
		if err := s.apply(ctx, job.naa, newest); err != nil {
			return 0, err
		}
		record, err := job.mark(newest)
		if err != nil {
			return 0, err
		}
		revision, err := s.tbl.db.SwapReservations(ctx, job.naa, newest.Revision, record)
		if errors.Is(err, store.ErrConflict) {
			continue
		}
		if err != nil {
			return 0, err
		}
		return revision, s.apply(ctx, job.naa, scsi.Saved{Record: record, Revision: revision})
	}
	return 0, scsi.ErrRecordChanged
}
