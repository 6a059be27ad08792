package elections

import (
	"context"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

func acknowledge(t *testing.T, s *Session, ack Acknowledgement) {
	t.Helper()
	_, err := s.AckReservations(t.Context(), ack)
	must(t, err)
}

func retain(t *testing.T, s *Session) clientv3.LeaseID {
	t.Helper()
	lease, err := s.BindAcknowledgements(t.Context())
	must(t, err)
	return clientv3.LeaseID(lease)
}

func awaitNextIncarnation(t *testing.T, s *Session, cause func()) {
	t.Helper()
	before := s.Incarnation()
	cause()
	eventually.True(t, "a new incarnation", func() bool { return s.Incarnation() > before })
}

// Until 0.10: a 0.8 node rewrites the owner key before it revokes a dormant lease.
func TestDiscardedLeaseIsNotActivated(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	s, _ := startSession(t, db, MaxTTL)
	lease := retain(t, s)
	awaitNextIncarnation(t, s, func() { s.Renew("test") })
	if retain(t, s) != lease {
		t.Fatal("the lease was not retained")
	}
	awaitNextIncarnation(t, s, func() { s.Renew("test") })
	_, err := db.kv.Etcd.Put(t.Context(), store.AckOwnerKeys+"n1", "false", clientv3.WithIgnoreLease())
	must(t, err)
	if retain(t, s) == lease {
		t.Fatal("a lease is activated that another node is about to revoke")
	}
}

func TestSessionDoesNotOutliveItsAcknowledgements(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	s, _ := startSession(t, db, MaxTTL)
	lease := retain(t, s)
	until := s.current().retainedUntil.Load()
	s.retained.confirmed -= int64(2 * retainedKeepAlive)
	if retain(t, s) != lease || s.current().retainedUntil.Load() <= until {
		t.Error("the lease was not kept alive")
	}
	awaitNextIncarnation(t, s, func() {
		s.current().retainedUntil.Store(1)
		s.renewNow <- struct{}{}
	})
	must(t, db.revoke(t.Context(), retain(t, s)))
	awaitNextIncarnation(t, s, func() {
		s.retained.confirmed -= int64(2 * retainedKeepAlive)
		_, err := s.BindAcknowledgements(t.Context())
		wantErr(t, err, ErrSessionLost)
	})
}

func TestChangeStopsWaitingForALostSession(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	lost, _ := startSession(t, db, MaxTTL)
	own, _ := startSession(t, asNode(db, "n2"), MaxTTL)
	retain(t, lost)
	acknowledge(t, lost, Acknowledgement{"60", 1, 1})
	done := make(chan error, 1)
	go func() { done <- own.AwaitReservations(t.Context(), "60", 2) }()
	time.Sleep(2 * maxResetPoll)
	if len(done) > 0 {
		t.Fatal("the change has not waited")
	}
	lost.Renew("test")
	eventually.True(t, "the change completes", func() bool { return len(done) > 0 })
	must(t, <-done)
}

// failingOnce fails its first transaction, as a change of leader does.
type failingOnce struct {
	clientv3.KV
	failed bool
}

func (kv *failingOnce) Txn(ctx context.Context) clientv3.Txn {
	if kv.failed {
		return kv.KV.Txn(ctx)
	}
	kv.failed = true
	return failedTxn{}
}

type failedTxn struct{ clientv3.Txn }

func (x failedTxn) Then(...clientv3.Op) clientv3.Txn     { return x }
func (failedTxn) Commit() (*clientv3.TxnResponse, error) { return nil, rpctypes.ErrLeaderChanged }

func TestChangeOutlastsAChangeOfLeader(t *testing.T) {
	t.Parallel()
	etcd := startDatabase(t).kv.Etcd
	s := &Session{db: clientOf("n1", &clientv3.Client{KV: &failingOnce{KV: etcd.KV}, Watcher: etcd.Watcher})}
	must(t, s.AwaitReservations(t.Context(), "60", 1))
}
