package export

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/internal/clock"
	"lunar/iscsi/scsi"
)

const (
	// publishTry bounds one attempt to publish an acknowledgement, which may have gone to a dead leader.
	publishTry = 3 * time.Second
	// The pause between two attempts doubles from the first of these to the second.
	minPublishPause = 20 * time.Millisecond
	maxPublishPause = time.Second
)

// ackHold keeps the revisions after before from being acknowledged while aborted tasks have not ended.
//
// An acknowledgement covers all earlier revisions. Without holds, an unrelated later record would complete a
// reset or a PREEMPT AND ABORT while an aborted write is still with the disk. A record may also bring the aborts
// of records that this node has missed, so before is the revision that was in effect here.
type ackHold struct {
	before int64
	// applied is the last revision that may be acknowledged as applied. It exceeds before only for a retired unit.
	applied int64
	// retired is set if the hold waits for all tasks of a unit that is no longer served.
	retired bool
	// onlySettled is set once only the tasks of a reset are left, for which no reservation has to wait.
	onlySettled bool
}

// hold begins an ackHold. applied narrows it to the settled revision, and settled ends it. Neither blocks.
func (s *reservationStore) hold(naa string, retired bool) (applied, settled func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := &ackHold{before: s.applied[naa], applied: s.applied[naa], retired: retired}
	s.holds[naa] = append(s.holds[naa], h)
	applied = func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		h.onlySettled = true
		s.publishSoon(naa)
	}
	settled = func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.holds[naa] = slices.DeleteFunc(s.holds[naa], func(other *ackHold) bool { return other == h })
		if len(s.holds[naa]) == 0 {
			delete(s.holds, naa)
		}
		s.publishSoon(naa)
	}
	return applied, settled
}

// acknowledgement returns what the other nodes may rely on here. needed is false if they need not wait for
// this node at all.
func (s *reservationStore) acknowledgement(naa string) (ack elections.Acknowledgement, needed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	revision, served := s.applied[naa]
	if a := s.announced[naa]; a != nil {
		revision = max(revision, a.revision)
		served = true
	}
	if !served {
		revision = math.MaxInt64 // only the holds count
	}
	ack = elections.Acknowledgement{NAA: naa, Applied: revision, Settled: revision}
	for _, h := range s.holds[naa] {
		ack.Settled = min(ack.Settled, h.before)
		if !h.onlySettled {
			ack.Applied = min(ack.Applied, h.applied)
		}
	}
	return ack, served || len(s.holds[naa]) > 0
}

// publish makes one attempt to tell the other nodes a unit's acknowledgement, or that there is none any more.
func (s *reservationStore) publish(ctx context.Context, naa string) error {
	locks, put := s.locksOf(naa)
	defer put()
	locks.acknowledging.Lock()
	defer locks.acknowledging.Unlock()
	if ack, needed := s.acknowledgement(naa); needed {
		return s.acknowledge(ctx, ack)
	}
	if s.tbl.deps.Shutdown.Draining() {
		return nil // the end of this node's session has the same effect
	}
	s.noteLease(0, elections.Acknowledgement{NAA: naa})
	if err := s.nodes.leave(ctx, naa); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.storedUnder, naa)
	return nil
}

// publishSoon publishes in the background, with at most one goroutine for a unit. The caller holds mu.
func (s *reservationStore) publishSoon(naa string) {
	if s.closed {
		return
	}
	_, running := s.unpublished[naa]
	s.unpublished[naa] = true
	if !running {
		s.workers.Go(func() {
			for s.takeUnpublished(naa) {
				s.publishPatiently(s.lifetime, naa)
			}
		})
	}
}

// takeUnpublished reports whether there is a change to publish. If not, the unit's goroutine has to end.
func (s *reservationStore) takeUnpublished(naa string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.unpublished[naa] {
		delete(s.unpublished, naa)
		return false
	}
	s.unpublished[naa] = false
	return true
}

// publishPatiently repeats publish until it succeeds, or until ctx or the session ends. renew publishes for the
// next session.
func (s *reservationStore) publishPatiently(ctx context.Context, naa string) {
	for pause := minPublishPause; ; pause = min(2*pause, maxPublishPause) {
		try, cancel := context.WithTimeout(ctx, publishTry)
		err := s.publish(try, naa)
		cancel()
		if err == nil || errors.Is(err, elections.ErrSessionLost) || clock.Sleep(ctx, pause) != nil {
			return
		}
		if pause == minPublishPause {
			s.tbl.deps.Log.Warn("cannot acknowledge a reservation change; retrying", "unit", naa, "error", err)
		}
	}
}

// retire withdraws this node from a unit that is mapped nowhere any more. Its image must take no new I/O by now.
// closeImage does not always wait for the I/O under way, so the unit's tasks are aborted, and the other nodes'
// aborts go on waiting for this node until the tasks have ended. That holds also if this node serves the unit again
// meanwhile. The hold begins first, so that it sees every record that the unit no longer gets.
func (s *reservationStore) retire(u *Unit, closeImage func() error) error {
	locks, put := s.locksOf(u.naa)
	defer put()
	locks.applying.Lock()
	_, ended := s.hold(u.naa, true)
	s.mu.Lock()
	delete(s.applied, u.naa)
	s.mu.Unlock()
	s.tbl.mu.Lock()
	s.tbl.units.remove(u)
	s.tbl.mu.Unlock()
	locks.applying.Unlock()
	err := closeImage()
	u.lu.AbortAll(func() {
		s.tbl.lineage.remove(u)
		ended()
	})
	return err
}

// followRetired keeps a unit that is no longer served from delaying the other nodes' reservations without need.
//
// Only a record that aborts tasks has to wait for the tasks of a retired unit, and so have all records after it.
// And an acknowledgement that has timed out may commit after the withdrawal, so the withdrawal is repeated.
func (s *reservationStore) followRetired(naa string, saved scsi.Saved) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.holds[naa] {
		if h.retired && saved.FollowsWithoutAborts(h.applied) {
			h.applied = saved.Revision
			s.publishSoon(naa)
		}
	}
	_, failed := s.failedAcks[naa]
	if _, served := s.applied[naa]; !served && failed {
		s.publishSoon(naa)
	}
}

// acknowledge publishes acknowledgements, and remembers those whose outcome is unknown.
func (s *reservationStore) acknowledge(ctx context.Context, acks ...elections.Acknowledgement) error {
	s.noteLease(0, acks...)
	id, err := s.nodes.acknowledge(ctx, acks...)
	if err == nil {
		s.noteLease(id, acks...)
		return nil
	}
	now := s.nodes.incarnation()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ack := range acks {
		s.failedAcks[ack.NAA] = now
	}
	return err
}

func (s *reservationStore) noteLease(id elections.AckLease, acks ...elections.Acknowledgement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ack := range acks {
		s.storedUnder[ack.NAA] = id
	}
}

// publishAll publishes the acknowledgements of units, which are sorted, in concurrent transactions.
func (s *reservationStore) publishAll(ctx context.Context, units []string) error {
	batches := slices.Collect(slices.Chunk(units, elections.MaxAcknowledgements))
	errs := make([]error, len(batches))
	var calls sync.WaitGroup
	for i, batch := range batches {
		calls.Go(func() { errs[i] = s.publishBatch(ctx, batch) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

func (s *reservationStore) publishBatch(ctx context.Context, units []string) error {
	var acks []elections.Acknowledgement
	for _, naa := range units {
		locks, put := s.locksOf(naa)
		defer put() //nolint:gocritic // all locks of the batch are held until it is stored
		locks.acknowledging.Lock()
		defer locks.acknowledging.Unlock() //nolint:gocritic // likewise
		if ack, needed := s.acknowledgement(naa); needed {
			acks = append(acks, ack)
			continue
		}
		s.mu.Lock()
		s.publishSoon(naa) // withdraws it
		s.mu.Unlock()
	}
	if len(acks) == 0 {
		return nil
	}
	return s.acknowledge(ctx, acks...)
}
