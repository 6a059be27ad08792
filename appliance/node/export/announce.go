package export

import (
	"context"
	"iter"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// minAnnounced is the number of units from which one list of all records is cheaper than a write for each unit.
const minAnnounced = 8

// announcement is the acknowledgement of a unit that this node is about to serve. The unit will load the newest
// record, so until then every stored revision can be acknowledged at once.
type announcement struct {
	revision    int64
	publishedIn sessionIncarnation
}

// AnnounceLUNs tells the other nodes, in a few transactions, that this node will serve the targets' LUNs. Opening
// these LUNs then needs no write to the database. The caller holds the change lock until it has called finish, which
// withdraws from the LUNs that were not opened.
func (tbl *Table) AnnounceLUNs(targets []*records.Target) (finish func()) {
	var units []string
	online := map[string]bool{}
	for _, v := range tbl.deps.Volumes.All() {
		online[v.ID] = v.OfflineReason() == ""
	}
	tbl.mu.RLock()
	for _, r := range targets {
		t := tbl.targets[r.Name]
		for _, l := range r.LUNs {
			if online[l.VolumeID] && (t == nil || t.luns[l.Number] == nil) {
				units = append(units, l.NAA)
			}
		}
	}
	tbl.mu.RUnlock()
	return tbl.reservations.announceIfMany(units)
}

// announceUnavailable is AnnounceLUNs for the LUNs that RetryLUNs opens.
func (tbl *Table) announceUnavailable(luns iter.Seq2[*exportedTarget, *mappedLUN]) (finish func()) {
	var units []string
	for _, l := range luns {
		units = append(units, l.record.NAA)
	}
	return tbl.reservations.announceIfMany(units)
}

func (s *reservationStore) announceIfMany(units []string) (finish func()) {
	if len(units) < minAnnounced {
		return func() {}
	}
	return s.announce(units)
}

// announce only notes the units. The first Load among them publishes all, so that repeated attempts to open images
// that stay unavailable write nothing.
func (s *reservationStore) announce(units []string) (finish func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected = slices.Compact(slices.Sorted(slices.Values(units)))
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.expected = nil
		for naa := range s.announced {
			delete(s.announced, naa)
			s.publishSoon(naa)
		}
	}
}

// publishExpected publishes the announcements. If that fails, each unit publishes its own acknowledgement.
func (s *reservationStore) publishExpected() {
	s.announcing.Lock()
	defer s.announcing.Unlock()
	units := s.takeExpected()
	if len(units) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(s.lifetime, operation.DatabaseTimeout)
	defer cancel()
	if err := s.publishAnnouncements(ctx, units); err != nil {
		s.tbl.deps.Log.Warn("cannot announce the LUNs to the other nodes in one batch", "error", err)
	}
}

// takeExpected begins an announcement for each expected unit that is not served, and returns these units.
func (s *reservationStore) takeExpected() (units []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, naa := range s.expected {
		if _, served := s.applied[naa]; !served {
			s.announced[naa] = &announcement{}
			units = append(units, naa)
		}
	}
	s.expected = nil
	return units
}

func (s *reservationStore) publishAnnouncements(ctx context.Context, units []string) error {
	now := s.nodes.incarnation()
	if _, err := s.nodes.bind(ctx); err != nil {
		return err
	}
	revisions, err := s.db.ReservationRevisions(ctx)
	if err != nil {
		return err
	}
	s.updateAnnounced(units, func(naa string, a *announcement) { a.revision = max(a.revision, revisions[naa]) })
	if err := s.publishAll(ctx, units); err != nil {
		return err
	}
	s.updateAnnounced(units, func(_ string, a *announcement) { a.publishedIn = now })
	return nil
}

func (s *reservationStore) updateAnnounced(units []string, update func(naa string, a *announcement)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, naa := range units {
		if a := s.announced[naa]; a != nil {
			update(naa, a)
		}
	}
}

// followAnnounced acknowledges a record, if its unit is announced.
func (s *reservationStore) followAnnounced(naa string, revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.announced[naa]; a != nil && a.revision < revision {
		a.revision = revision
		s.publishSoon(naa)
	}
}

// beginServing marks a unit as served before it loads its record, and reports whether the other nodes wait for this
// node already.
func (s *reservationStore) beginServing(naa string) (awaited bool) {
	now := s.nodes.incarnation()
	s.mu.Lock()
	defer s.mu.Unlock()
	revision := s.applied[naa]
	if a := s.announced[naa]; a != nil {
		delete(s.announced, naa)
		revision = max(revision, a.revision)
		awaited = now.number != 0 && a.publishedIn == now
	}
	s.applied[naa] = revision
	return awaited
}
