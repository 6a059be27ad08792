package elections

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

type sessionLog struct {
	mu       sync.Mutex // guards what follows
	lost     []error
	deadline int64
}

func startSession(t *testing.T, db *Client, ttl time.Duration) (*Session, *sessionLog) {
	t.Helper()
	var log sessionLog
	s, err := db.StartSession(t.Context(), SessionOptions{
		Address: "127.0.0.1", TTL: ttl, Log: discardLog,
		Renewed: func(deadline int64) { log.mu.Lock(); log.deadline = deadline; log.mu.Unlock() },
		Lost:    func(_ uint64, reason error) { log.mu.Lock(); log.lost = append(log.lost, reason); log.mu.Unlock() },
	})
	must(t, err)
	t.Cleanup(s.Close)
	return s, &log
}

const (
	safeTTL  = 15 * time.Second // a loaded machine does not miss it
	shortTTL = 6 * time.Second  // for a test that waits until it has passed
)

func TestSession(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	before := Boottime()
	const ttl = shortTTL
	s, log := startSession(t, db, ttl)
	first := s.Deadline()
	if limit := Boottime() + int64(ttl-ttl/100); first <= before || first > limit {
		t.Fatalf("deadline %v from now", time.Duration(first-Boottime()))
	}
	eventually.True(t, "a renewal", func() bool { return s.Deadline() > first })
	s.SetPath("v1", true)
	s.SetPath("v2", false)
	c := db.Coordinators(s)
	eventually.True(t, "the paths are published", func() bool {
		v, err := c.View(t.Context())
		must(t, err)
		n := v.Nodes["n1"]
		return n.Paths["v1"] && len(n.Paths) == 2 && !n.Paths["v2"] && n.Address == "127.0.0.1" && n.Incarnation == s.Incarnation()
	})
	eventually.True(t, "it outlives its first time", func() bool { return s.Deadline() > first+int64(ttl) })
	log.mu.Lock()
	if s.Incarnation() != 1 || len(log.lost) > 0 {
		t.Errorf("incarnation %d, lost %v", s.Incarnation(), log.lost)
	}
	log.mu.Unlock()
	s.closeLimit = eventually.Limit
	s.Close()
	if s.Deadline() != 0 || log.deadline != 0 || s.Incarnation() != 0 {
		t.Fatal("a closed session has a deadline")
	}
	if _, err := db.readSession(t.Context(), "n1"); !errors.Is(err, store.ErrNotFound) {
		t.Fatalf("the session is still there: %v", err)
	}
}

func TestSessionOptions(t *testing.T) {
	for _, o := range []SessionOptions{{}, {Log: slog.Default(), TTL: time.Millisecond}, {Log: slog.Default(), TTL: 1500 * time.Millisecond}} {
		if o.Validate() == nil {
			t.Errorf("%+v passed", o)
		}
	}
}

// A new incarnation follows a session that another node ended or whose process died, and publishes
// its paths again.
func TestSessionEnded(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	s, log := startSession(t, db, safeTTL)
	s.SetPath("v", true)
	other, _ := startSession(t, asNode(db, "n2"), safeTTL)
	c := asNode(db, "n2").Coordinators(other)
	wait, err := c.Suspect(t.Context(), "n1", 1, "test")
	must(t, err)
	if wait != safeTTL { // its renewals were not watched
		t.Fatalf("a fencer waits %v", wait)
	}
	eventually.True(t, "a new incarnation with its paths", func() bool {
		v, err := c.View(t.Context())
		must(t, err)
		return v.Nodes["n1"].Incarnation == 2 && v.Nodes["n1"].Paths["v"]
	})
	log.mu.Lock()
	if len(log.lost) != 1 || !errors.Is(log.lost[0], ErrSessionLost) {
		t.Errorf("lost: %v", log.lost)
	}
	log.mu.Unlock()
	wait, err = c.Suspect(t.Context(), "n1", 1, "again")
	if err != nil || wait <= 0 || wait > safeTTL {
		t.Fatalf("again: %v, %v", wait, err)
	}
	again, _ := startSession(t, db, safeTTL) // as after a crash, with the old lease still there
	eventually.True(t, "the older session ends", func() bool { return again.Incarnation() > 2 && s.Incarnation() != 2 })
}

func TestEndingASessionIsLoggedOnce(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	startSession(t, db, safeTTL)
	var text strings.Builder
	n2 := asNode(db, "n2")
	other, err := n2.StartSession(t.Context(), SessionOptions{
		Address: "127.0.0.1", TTL: safeTTL, Log: slog.New(slog.NewTextHandler(&text, nil)),
	})
	must(t, err)
	t.Cleanup(other.Close)
	for range 2 {
		_, err := n2.Coordinators(other).Suspect(t.Context(), "n1", 1, "refused")
		must(t, err)
	}
	other.Close()
	if strings.Count(text.String(), "node=n1 incarnation=1 reason=refused") != 1 {
		t.Errorf("the log is:\n%s", &text)
	}
}

// A node that never drains gets its next incarnation before the old deadline. It does not wait at all if another node
// has ended the session.
func TestDrainDelaysOnlyOwnEnd(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	waits := make(chan time.Duration, 2)
	s, err := db.StartSession(t.Context(), SessionOptions{
		Address: "127.0.0.1", TTL: safeTTL, Log: discardLog,
		AwaitDrained: func(ctx context.Context) {
			end, _ := ctx.Deadline()
			waits <- time.Until(end)
			<-ctx.Done()
		},
	})
	must(t, err)
	t.Cleanup(s.Close)
	other, _ := startSession(t, asNode(db, "n2"), safeTTL)
	awaitNextIncarnation(t, s, func() {
		_, err := asNode(db, "n2").Coordinators(other).Suspect(t.Context(), "n1", 1, "test")
		must(t, err)
	})
	if len(waits) != 0 {
		t.Fatal("the session waited after another node had ended it")
	}
	awaitNextIncarnation(t, s, func() { s.Renew("test") })
	if len(waits) != 1 {
		t.Fatal("the session did not wait for the drain")
	}
	if wait := <-waits; wait > safeTTL/4 {
		t.Errorf("the session waited for %v", wait)
	}
}

// Without a database the session is lost exactly at its deadline, although renewals are in flight.
func TestSessionDeadline(t *testing.T) {
	db := startDatabase(t)
	slow := asNode(db, "n1")
	hole := &blackHole{KV: db.kv.Etcd.KV, Lease: db.kv.Etcd.Lease}
	slow.kv.Etcd = clientv3.NewCtxClient(t.Context())
	slow.kv.Etcd.KV, slow.kv.Etcd.Lease, slow.kv.Etcd.Watcher = hole, hole, db.kv.Etcd.Watcher
	const ttl = shortTTL
	s, log := startSession(t, slow, ttl)
	other, _ := startSession(t, asNode(db, "n2"), safeTTL)
	c := asNode(db, "n2").Coordinators(other)
	startWatching(t, c, "n1")
	stored, err := db.readSession(t.Context(), "n1")
	must(t, err)
	hole.swallow.Store(true)
	deadline := s.Deadline()
	looked, gap := Boottime(), int64(0) // gap is the longest time between two polls
	eventually.True(t, "it is lost", func() bool {
		// The lease must not be what ends the session.
		_, _ = db.kv.Etcd.KeepAliveOnce(t.Context(), stored.lease)
		current := s.Deadline()
		deadline = max(deadline, current) // a renewal in flight may still be confirmed
		now := Boottime()
		looked, gap = now, max(gap, now-looked)
		return current == 0
	})
	if late := time.Duration(looked - deadline); late < 0 || late > 100*time.Millisecond+2*time.Duration(gap) {
		t.Errorf("lost %v after the deadline, looked each %v", late, time.Duration(gap))
	}
	eventually.True(t, "it has expired for n2, which counts from when it saw the last renewal", func() bool {
		last, err := db.lastRenewal(t.Context(), "n1")
		seen := c.seen.last("n1")
		return err == nil && seen.revision == last.Revision && seen.until() < Boottime()
	})
	ended := time.Now()
	hole.swallow.Store(false)
	eventually.True(t, "it is established again", func() bool { return s.Incarnation() == 2 })
	t.Logf("established again after %v", time.Since(ended))
	log.mu.Lock()
	defer log.mu.Unlock()
	if len(log.lost) != 1 {
		t.Errorf("lost: %v", log.lost)
	}
	// The session has expired, so a node that saw its last renewal need not wait.
	left, err := c.Suspect(t.Context(), "n1", 1, "test")
	if err != nil || left > 0 {
		t.Errorf("left %v, %v", left, err)
	}
	left, err = asNode(db, "n2").Coordinators(other).Suspect(t.Context(), "n1", 1, "test")
	if err != nil || left < ttl-500*time.Millisecond || left > ttl {
		t.Errorf("left %v, %v for one who saw nothing", left, err)
	}
}

// A node needs no fencing after Leave, even by a node that never saw it. After Close it does.
func TestSessionLeft(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	other, _ := startSession(t, asNode(db, "n2"), safeTTL)
	for i, end := range []func(*Session){(*Session).Close, (*Session).Leave} {
		s, _ := startSession(t, db, safeTTL)
		s.closeLimit = eventually.Limit
		end(s)
		left, err := asNode(db, "n2").Coordinators(other).Suspect(t.Context(), "n1", uint64(i)+1, "test")
		must(t, err)
		if has := i == 1; has != (left == HasLeft) || !has && (left <= 0 || left > safeTTL) {
			t.Errorf("incarnation %d may act for another %v", i+1, left)
		}
	}
}

// startWatching runs watchRenewals and waits until it has seen a renewal of node.
func startWatching(t *testing.T, c *Coordinators, node string) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); c.watchRenewals(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	eventually.True(t, "a renewal is seen", func() bool { return c.seen.last(node).revision != 0 })
}

// A node that was cut off takes all others for silent. It must not act on that after its return.
func TestOutdatedSilence(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	startSession(t, asNode(db, "n1"), MaxTTL)
	other, _ := startSession(t, asNode(db, "n2"), MaxTTL)
	c := asNode(db, "n2").Coordinators(other)
	startWatching(t, c, "n1")
	c.endExpired(t.Context(), []string{"n1"})
	if s, err := db.readSession(t.Context(), "n1"); err != nil || s.Value.Incarnation != 1 {
		t.Errorf("a node that renews has lost its session: incarnation %d, %v", s.Value.Incarnation, err)
	}
}

// lossyKV commits its first transaction and then reports a timeout.
type lossyKV struct {
	clientv3.KV
	lost  atomic.Bool
	limit time.Duration // that the first transaction had
}

func (k *lossyKV) Txn(ctx context.Context) clientv3.Txn {
	if k.lost.Swap(true) {
		return k.KV.Txn(ctx)
	}
	deadline, _ := ctx.Deadline()
	k.limit = time.Until(deadline)
	return unansweredTxn{k.KV.Txn(ctx)}
}

type unansweredTxn struct{ clientv3.Txn }

func (u unansweredTxn) If(c ...clientv3.Cmp) clientv3.Txn  { return unansweredTxn{u.Txn.If(c...)} }
func (u unansweredTxn) Then(o ...clientv3.Op) clientv3.Txn { return unansweredTxn{u.Txn.Then(o...)} }

func (u unansweredTxn) Commit() (*clientv3.TxnResponse, error) {
	_, _ = u.Txn.Commit()
	return nil, context.DeadlineExceeded
}

// The other nodes fence every incarnation that ends, so a lost answer must not waste one.
func TestSessionAfterLostAnswer(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	start := func(node string, ttl time.Duration) (*Session, *lossyKV) {
		lossy := &lossyKV{KV: db.kv.Etcd.KV}
		c := clientv3.NewCtxClient(t.Context())
		c.KV, c.Lease, c.Watcher = lossy, db.kv.Etcd.Lease, db.kv.Etcd.Watcher
		s, _ := startSession(t, clientOf(node, c), ttl)
		return s, lossy
	}
	if _, lossy := start("n2", DefaultTTL); lossy.limit > DefaultTTL/2 {
		t.Errorf("a session of %v waits %v for the answer", DefaultTTL, lossy.limit)
	}
	s, _ := start("n1", MaxTTL)
	s.SetPath("v", true)
	eventually.True(t, "the session publishes", func() bool {
		stored, err := db.readSession(t.Context(), "n1")
		return err == nil && stored.Value.Paths["v"]
	})
	if n := s.Incarnation(); n != 1 {
		t.Errorf("incarnation %d", n)
	}
}

// A node that stops renewing loses its session when the TTL has passed on another node's clock. A
// node whose renewals are merely unseen keeps it.
func TestSilentNode(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	hole := &blackHole{KV: db.kv.Etcd.KV, Lease: db.kv.Etcd.Lease}
	dead := asNode(db, "n1")
	dead.kv.Etcd = clientv3.NewCtxClient(t.Context())
	dead.kv.Etcd.KV, dead.kv.Etcd.Lease, dead.kv.Etcd.Watcher = hole, hole, db.kv.Etcd.Watcher
	const ttl = shortTTL
	s, _ := startSession(t, dead, ttl)
	other, _ := startSession(t, asNode(db, "n2"), safeTTL)
	c := asNode(db, "n2").Coordinators(other)
	startWatching(t, c, "n1")
	for range 20 { // renewals that are not seen: the watch is behind
		is := c.seen.last("n1")
		is.at, is.revision = is.at-int64(time.Minute), is.revision-1
		c.seen.mu.Lock()
		c.seen.nodes["n1"] = is
		c.seen.mu.Unlock()
		must(t, c.endIfNotRenewed(t.Context(), "n1"))
		eventually.True(t, "another renewal", func() bool { return c.seen.last("n1").revision > is.revision })
	}
	if s.Incarnation() != 1 {
		t.Fatal("a node that was well lost its session")
	}
	record, err := db.kv.Etcd.Get(t.Context(), store.SessionKeys+"n1")
	must(t, err)
	hole.swallow.Store(true)
	var seen int64
	eventually.True(t, "its session is ended", func() bool {
		// Keep the lease alive, so that its expiry is not what ends the session.
		_, _ = db.kv.Etcd.KeepAliveOnce(t.Context(), clientv3.LeaseID(record.Kvs[0].Lease))
		at := c.seen.last("n1").at
		_, err := db.readSession(t.Context(), "n1")
		if err == nil {
			seen = at
		}
		return errors.Is(err, store.ErrNotFound)
	})
	took := time.Duration(Boottime() - seen)
	t.Logf("ended %v after its last renewal was seen", took)
	if took < ttl-ttl/100 {
		t.Errorf("ended after %v", took)
	}
	mark, err := store.Get[endRecord](t.Context(), db.kv, store.EndingKeys+"n1")
	if err != nil || mark.Value.By != "n2" {
		t.Errorf("ended by %+v, %v", mark.Value, err)
	}
}

// If a full database has lost an incarnation's record, its deadline is unknown, whatever TTL the
// next one has.
func TestLeftWithoutRecordBefore(t *testing.T) {
	for _, known := range []bool{true, false} {
		s, now := newRenewalTracker(), Boottime()
		if known {
			s.record("n", renewalRecord{Incarnation: 5, TTL: 30 * time.Second}, 50, now)
		}
		s.record("n", renewalRecord{Incarnation: 6, TTL: time.Second}, 60, now)
		if left := s.remainingTime("n", 5, 60, now); left != MaxTTL {
			t.Errorf("seen before: %v: left %v", known, left)
		}
		if left := s.remainingTime("n", 6, 60, now); left != time.Second {
			t.Errorf("seen before: %v: left %v", known, left)
		}
	}
}

// A session survives in a database that accepts only deletions. Fencing it then waits for MaxTTL.
func TestFullDatabase(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	full := asNode(db, "n1")
	kv := &fullKV{KV: db.kv.Etcd.KV}
	full.kv.Etcd = clientv3.NewCtxClient(t.Context())
	full.kv.Etcd.KV, full.kv.Etcd.Lease, full.kv.Etcd.Watcher = kv, db.kv.Etcd.Lease, db.kv.Etcd.Watcher
	s, log := startSession(t, full, safeTTL)
	other, _ := startSession(t, asNode(db, "n2"), safeTTL)
	c := asNode(db, "n2").Coordinators(other)
	startWatching(t, c, "n1")
	kv.full.Store(true)
	first := s.Deadline()
	eventually.True(t, "renewals go on", func() bool { return s.Deadline() > first+int64(1500*time.Millisecond) })
	log.mu.Lock()
	if len(log.lost) != 0 || s.Incarnation() != 1 {
		t.Errorf("lost: %v", log.lost)
	}
	log.mu.Unlock()
	left, err := c.Suspect(t.Context(), "n1", 1, "test")
	if err != nil || left != MaxTTL {
		t.Errorf("left %v, %v", left, err)
	}
}

// A new session revokes the previous lease, which holds the terms, even if that session's key is
// gone.
func TestHalfEndedSession(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	lease, err := db.kv.Etcd.Grant(t.Context(), 600)
	must(t, err)
	for key, value := range map[string]any{
		store.IncarnationKeys + "n1": 1,
		store.EndingKeys + "n1":      &endRecord{Incarnation: 1, Lease: lease.ID},
	} {
		op, err := store.PutOp(key, value)
		must(t, err)
		_, err = db.kv.Commit(t.Context(), nil, op)
		must(t, err)
	}
	startSession(t, db, safeTTL)
	if _, err := db.kv.Etcd.KeepAliveOnce(t.Context(), lease.ID); !leaseGone(err) {
		t.Fatalf("the lease is still there: %v", err)
	}
}
