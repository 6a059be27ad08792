package elections

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// renewalRecord is the record of a session's renewals; its ModRevision numbers them.
//
// A session is renewed by writing this record, guarded by the session's key, and by nothing else: a
// write is confirmed by most voters, as no lease is. The leader alone answers keep-alives, also one
// that has been deposed and does not know it, and a new leader gives each lease a whole TTL more.
// So a lease bounds what a node may still do neither well nor safely; it only clears up after a
// node that nobody looks at.
//
// Why a watcher may count by its own clock (CLOCK_BOOTTIME) from when it first saw a renewal:
//
//  1. A node sends a renewal at s. It may act until s + TTL less 1 %, once that renewal is
//     confirmed.
//  2. What is confirmed was written, so the record's ModRevision is of this renewal or of a later
//     one.
//  3. The watcher sees revision r at t, after r was written, and that after it was sent: s(r) ≤ t.
//  4. When the session's key is gone, which its end makes certain, no renewal is written any more,
//     as each is guarded by that key. A record read after that is the last: r. So every confirmed
//     renewal was written with r or before, and sent at s ≤ t. Tries may pass each other and take
//     effect twice: r need not be the one that was sent last.
//  5. So the node has stopped by t + TTL, if the clocks' rates differ by less than 1 %.
//
// Nothing here depends on who leads, when it was elected, or how long anybody was stopped. A
// watcher that has not seen r before takes the time of the answer for t.
//
// A database that is full takes deletions only. Then the session is renewed by deleting the record,
// with the same guard: a record that is missing names no bound, and a watcher waits for the whole
// TTL from the session's end. A record that is there was written after the last such deletion, and
// so point 4 holds. Only the lease then ends a silent session, at most two TTLs after its last renewal.
type renewalRecord struct {
	Incarnation uint64        `json:"incarnation"`
	TTL         time.Duration `json:"ttl"`
	// Previous and PreviousTTL are the last revision of this record and the TTL under the node's
	// previous incarnation, or 0 if there was none.
	Previous    int64         `json:"previous,omitempty"`
	PreviousTTL time.Duration `json:"previous_ttl,omitempty"`
	// Left marks the last record of a node that has left all volumes; it is not a renewal. A
	// delayed renewal may overwrite it, and other nodes then wait as usual.
	Left bool `json:"left,omitempty"`
	// Retired has the earlier incarnations that do no I/O any more; see retirement.go.
	Retired incarnationRange `json:"retired,omitzero"`
}

// New renewals are sent while older ones are in flight, since those may have gone to a dead leader
// or a slow disk.
const (
	maxRenewals    = 10
	keepAliveTries = 4
)

// renewalLimit bounds one try. It grows with the TTL, or a long lease would not help against a slow database.
func (l *incarnationState) renewalLimit() time.Duration {
	return max(maxRenewals*renewTry, l.ttl/renewsPerTTL)
}

// resendDelay spreads maxRenewals tries over the limit of the first try.
func (l *incarnationState) resendDelay() time.Duration { return l.renewalLimit() / maxRenewals }

// sessionRenewer sends the renewals of one incarnation. stop ends its goroutines.
type sessionRenewer struct {
	s       *Session
	l       *incarnationState
	cancel  context.CancelFunc
	results chan renewalResult
	tries   sync.WaitGroup

	// Only the session's goroutine uses these.
	inFlight  int
	refreshed int64 // send time of the last keep-alive of the lease
}

// renewalResult is the outcome of one renewal.
type renewalResult struct {
	sent int64
	held bool // the session was still there
	err  error
}

// failed reports whether the renewal got no answer. That alone does not end the session.
func (a renewalResult) failed() bool { return a.err != nil }

func (s *Session) newRenewer(ctx context.Context, l *incarnationState) (*sessionRenewer, context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	return &sessionRenewer{s: s, l: l, cancel: cancel, results: make(chan renewalResult, maxRenewals)}, ctx
}

func (r *sessionRenewer) stop() {
	r.cancel()
	r.tries.Wait()
}

// send starts a renewal and returns the delay until the next. An error means that the session is
// lost.
func (r *sessionRenewer) send(ctx context.Context) (time.Duration, error) {
	sent := Boottime()
	if r.s.options.Unshared {
		r.s.confirm(sent, r.l.ttl)
	}
	left := time.Duration(r.s.deadline.Load() - sent)
	if left <= 0 {
		return 0, fmt.Errorf("%w: no renewal was confirmed within %v", ErrSessionLost, r.l.ttl)
	}
	if r.inFlight < maxRenewals {
		r.inFlight++
		r.tries.Go(func() {
			held, err := r.s.db.renew(ctx, r.l)
			r.results <- renewalResult{sent, held, err}
		})
	}
	r.refreshLease(ctx, sent)
	return min(r.l.resendDelay(), left), nil
}

// handleResult processes a result and returns the delay until the next renewal. An error means that
// the session is lost.
func (r *sessionRenewer) handleResult(a renewalResult) (time.Duration, error) {
	r.inFlight--
	left := time.Duration(r.s.deadline.Load() - Boottime())
	failed := a.failed()
	switch {
	case failed && r.inFlight > 0:
		return min(r.l.resendDelay(), max(left, 0)), nil // the others may still be answered
	case failed:
		return min(renewPause, max(left, 0)), nil
	case !a.held:
		return 0, errEndedElsewhere
	case left <= 0:
		return 0, fmt.Errorf("%w: a renewal was confirmed too late", ErrSessionLost)
	}
	r.s.confirm(a.sent, r.l.ttl)
	r.s.options.Log.Debug("session renewed", "took", time.Duration(Boottime()-a.sent), "left", left)
	return r.l.ttl / renewsPerTTL, nil
}

// refreshLease sends a keep-alive of the lease beside a renewal, so that the session's key outlasts every delay that
// the renewal outlasts. An unanswered keep-alive is repeated, because a node without a vote calls the voters in turn,
// and a voter may hang. Their spacing and their timeout leave about keepAliveTries * renewsPerTTL in flight at most.
func (r *sessionRenewer) refreshLease(ctx context.Context, now int64) {
	if now-r.refreshed < int64(r.l.ttl/renewsPerTTL) {
		return
	}
	r.refreshed = now
	ctx, cancel := context.WithTimeout(ctx, r.l.ttl)
	keepAlive := func() {
		if _, err := r.s.db.kv.Etcd.KeepAliveOnce(ctx, r.l.lease); err == nil { // a renewal detects an expired lease
			cancel()
		}
	}
	r.tries.Go(func() {
		for range keepAliveTries {
			r.tries.Go(keepAlive)
			if clock.Sleep(ctx, r.l.resendDelay()) != nil {
				return
			}
		}
	})
}

// renew makes one attempt. held reports whether the session still existed.
func (db *Client) renew(ctx context.Context, l *incarnationState) (held bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.renewalLimit())
	defer cancel()
	key := store.RenewalKeys + db.kv.Node
	op, err := store.PutOp(key, l.renewal())
	if err != nil {
		return false, err
	}
	guards := []clientv3.Cmp{store.CreatedAt(store.SessionKeys+db.kv.Node, l.revision)}
	if held, err = db.kv.Commit(ctx, guards, op); errors.Is(err, store.ErrFull) {
		held, err = db.kv.Commit(ctx, guards, clientv3.OpDelete(key))
	}
	return held, err
}

// recordLeft writes the last renewal record of a node that has left all volumes.
func (db *Client) recordLeft(ctx context.Context, l *incarnationState) error {
	last := l.renewal()
	last.Left = true
	op, err := store.PutOp(store.RenewalKeys+db.kv.Node, last)
	if err != nil {
		return err
	}
	_, err = db.kv.Commit(ctx, []clientv3.Cmp{store.CreatedAt(store.SessionKeys+db.kv.Node, l.revision)}, op)
	return err
}

func (l *incarnationState) renewal() *renewalRecord {
	r := &renewalRecord{Incarnation: l.incarnation, TTL: l.ttl, Previous: l.previous.Revision, PreviousTTL: l.previous.Value.TTL}
	if retired := l.retired.Load(); retired != nil {
		r.Retired = *retired
	}
	return r
}

// lastRenewal returns a node's renewal record, with revision 0 if there is none.
func (db *Client) lastRenewal(ctx context.Context, node string) (store.Record[renewalRecord], error) {
	r, err := store.Get[renewalRecord](ctx, db.kv, store.RenewalKeys+node)
	if errors.Is(err, store.ErrNotFound) {
		return store.Record[renewalRecord]{Key: store.RenewalKeys + node}, nil
	}
	return r, err
}

// renewalTracker records when this node saw the other nodes' renewals, by its own clock.
// renewalRecord explains what follows from that.
type renewalTracker struct {
	mu    sync.Mutex // guards what follows
	nodes map[string]lastSeen
	// A full database deletes the renewal records. These two bound a node without one.
	deleted map[string]lastSeen // the last renewal seen before the deletion
	ends    map[string]seenEnd
}

// seenEnd is when an incarnation was first known to have ended, as a Boottime value.
type seenEnd struct {
	incarnation uint64
	at          int64
}

// lastSeen describes the last renewal seen of one node. Times are Boottime values.
type lastSeen struct {
	incarnation   uint64
	revision      int64 // of its last renewal
	at            int64 // when that was first seen
	ttl           time.Duration
	previousUntil int64 // latest deadline of the previous incarnation
	olderUntil    int64 // latest deadline of all earlier ones
	ended         bool  // the session is known to have ended
	left          bool  // and the node had left all volumes
}

func (s *lastSeen) until() int64 { return s.at + int64(s.ttl) }

func newRenewalTracker() *renewalTracker {
	return &renewalTracker{nodes: map[string]lastSeen{}, deleted: map[string]lastSeen{}, ends: map[string]seenEnd{}}
}

// record notes a renewal that was seen at now.
func (s *renewalTracker) record(node string, r renewalRecord, revision, now int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was, known := s.nodes[node]
	if known && revision <= was.revision {
		return
	}
	is := lastSeen{
		incarnation: r.Incarnation, revision: revision, at: now, ttl: ttlOrMax(r.TTL),
		previousUntil: was.previousUntil, olderUntil: was.olderUntil, ended: r.Left, left: r.Left,
	}
	if known && r.Incarnation == was.incarnation {
		s.nodes[node] = is
		return
	}
	// If the previous incarnation's last renewal was seen, its deadline is known. Otherwise that
	// renewal was sent no later than now.
	is.previousUntil, is.olderUntil = now+int64(max(ttlOrMax(r.TTL), ttlOrMax(r.PreviousTTL))), now+int64(MaxTTL)
	if known && r.Previous == was.revision {
		is.previousUntil, is.olderUntil = was.until(), max(was.previousUntil, was.olderUntil)
	}
	s.nodes[node] = is
}

// ttlOrMax returns MaxTTL for an unknown TTL, which a full database causes by losing the record.
func ttlOrMax(ttl time.Duration) time.Duration {
	if ttl <= 0 {
		return MaxTTL
	}
	return ttl
}

// apply processes the write or deletion of a renewal record.
func (s *renewalTracker) apply(kv *mvccpb.KeyValue, deleted bool, now int64) error {
	node := string(kv.Key[len(store.RenewalKeys):])
	if deleted {
		s.forget(node)
		return nil
	}
	r, err := store.Decode[renewalRecord](kv)
	if err == nil {
		s.record(node, r.Value, r.Revision, now)
	}
	return err
}

// remainingTime returns how long from now an incarnation may still act; it is negative after the
// deadline. revision is that of the node's record as read after the session ended.
func (s *renewalTracker) remainingTime(node string, incarnation uint64, revision, now int64) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	is, known := s.nodes[node]
	switch {
	case !known || is.revision < revision:
		return MaxTTL
	case incarnation == is.incarnation && is.left:
		return HasLeft
	case incarnation == is.incarnation && is.revision == revision:
		return time.Duration(is.until() - now)
	case incarnation+1 == is.incarnation:
		return time.Duration(is.previousUntil - now)
	case incarnation < is.incarnation:
		return time.Duration(is.olderUntil - now)
	}
	return MaxTTL // unreachable: an incarnation's first renewal is written with its key
}

// remainingWithoutRecord is remainingTime for a node without a renewal record. The incarnation has ended by
// now. All its renewals were sent before that was first known, so it stops one TTL later at most.
func (s *renewalTracker) remainingWithoutRecord(node string, incarnation uint64, now int64) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	end := s.ends[node]
	if end.incarnation != incarnation {
		end = seenEnd{incarnation, now}
		s.ends[node] = end
	}
	is, known := s.nodes[node]
	if !known {
		is = s.deleted[node]
	}
	until := end.at + int64(MaxTTL)
	switch is.incarnation {
	case incarnation:
		until = end.at + int64(is.ttl)
	case incarnation + 1:
		until = min(until, is.previousUntil)
	}
	return time.Duration(until - now)
}

// expired returns the nodes other than self whose sessions have run out but are not known to have
// ended, and the time at which the next one runs out (0: none).
func (s *renewalTracker) expired(self string, now int64) (nodes []string, next int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, is := range s.nodes {
		switch end := is.until(); {
		case is.ended || node == self:
		case end <= now:
			nodes = append(nodes, node)
		case next == 0 || end < next:
			next = end
		}
	}
	return nodes, next
}

func (s *renewalTracker) last(node string) lastSeen {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[node]
}

// markEnded records that the session which wrote the given revision has ended.
func (s *renewalTracker) markEnded(node string, revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if is, known := s.nodes[node]; known && is.revision == revision {
		is.ended = true
		s.nodes[node] = is
	}
}

func (s *renewalTracker) forget(node string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if is, known := s.nodes[node]; known {
		s.deleted[node] = is
	}
	delete(s.nodes, node)
}
