package elections

import (
	"context"
	"math"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"lunar/appliance/cluster/store"
)

// longOutage is how long a node must have been without a session for a LongOutage. An election of the database's
// leader takes less, so the death of the leader alone is none.
const longOutage = 5 * time.Second

// OutageKind says how this node was out of touch with the cluster.
type OutageKind int

// The kinds of outages.
const (
	// ShortOutage means that the heartbeats of most nodes were missing while a renewal was overdue.
	ShortOutage OutageKind = iota
	// LongOutage means that this node was not running, or had no session for several seconds.
	LongOutage
	outageKinds
)

// outageEnd notes when this node was back in touch with the cluster.
type outageEnd struct {
	at       int64 // Boottime; 0: there was no outage
	revision int64 // of the database at that time
}

// noteStart records the start of an incarnation. old is the previous incarnation of this session, or nil. The caller
// holds s.mu.
func (s *Session) noteStart(l, old *incarnationState) {
	if old == nil {
		s.firstIncarnation = l.incarnation
	}
	if now := Boottime(); old == nil || time.Duration(now-old.until) >= longOutage {
		s.outages[LongOutage] = outageEnd{now, l.revision}
	}
}

// EndShortOutage records the end of a ShortOutage. If the database does not answer, no node counts as having
// returned from this outage.
func (s *Session) EndShortOutage(ctx context.Context) {
	end := outageEnd{Boottime(), math.MaxInt64}
	s.setOutage(ShortOutage, end)
	ctx, cancel := context.WithTimeout(ctx, renewTry)
	defer cancel()
	if answer, err := s.db.kv.Etcd.Get(ctx, store.RenewalKeys+s.db.kv.Node); err == nil {
		end.revision = answer.Header.Revision
		s.setOutage(ShortOutage, end)
	}
}

func (s *Session) setOutage(kind OutageKind, end outageEnd) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.outages[kind] = end
}

// Never is the age of something that has not happened.
const Never = time.Duration(math.MaxInt64)

// missingSince returns, for each kind of outage, how long ago the last one ended. The entry is Never if another node
// has renewed its session since then; renewed is the revision of that node's last renewal.
func (s *Session) missingSince(renewed int64) (ages [outageKinds]time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for kind, end := range s.outages {
		ages[kind] = Never
		if end.at != 0 && renewed <= end.revision {
			ages[kind] = time.Duration(Boottime() - end.at)
		}
	}
	return ages
}

// staleSessionTTLs is after how many of its TTLs a session from before an outage has been ended, with a wide margin.
const staleSessionTTLs = 5

// keptQuorum reports whether another node has had one session since before the last renewal of the missing node. The
// cluster has then kept its quorum, and only this node had an outage. age is how long ago that outage ended.
func keptQuorum(sessions []*mvccpb.KeyValue, missing string, renewed int64, age time.Duration) bool {
	return slices.ContainsFunc(sessions, func(kv *mvccpb.KeyValue) bool {
		s, err := store.Decode[Presence](kv)
		return err == nil && s.Value.Node != missing && kv.CreateRevision < renewed &&
			age > staleSessionTTLs*ttlOrMax(s.Value.TTL)
	})
}
