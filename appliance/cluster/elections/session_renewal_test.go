package elections

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/internal/clock"
	"lunar/internal/eventually"
)

// slowKV delays each transaction.
type slowKV struct {
	clientv3.KV
	delay atomic.Int64
}

func (k *slowKV) Txn(ctx context.Context) clientv3.Txn {
	if clock.Sleep(ctx, time.Duration(k.delay.Load())) != nil {
		return unansweredTxn{k.KV.Txn(ctx)}
	}
	return k.KV.Txn(ctx)
}

func TestLongLeaseOutlastsASlowDatabase(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	slow := &slowKV{KV: db.kv.Etcd.KV}
	db.kv.Etcd.KV = slow
	s, _ := startSession(t, db, MaxTTL)
	slow.delay.Store(int64(DefaultTTL + time.Second))
	beyondFastRenewals := Boottime() + int64(MaxTTL)
	eventually.True(t, "a slow renewal", func() bool { return s.Deadline() > beyondFastRenewals })
	if n := s.Incarnation(); n != 1 {
		t.Errorf("the session was lost: incarnation %d", n)
	}
}

// slowLease delays each keep-alive on its way to the leader.
type slowLease struct {
	clientv3.Lease
	delay time.Duration
}

func (l slowLease) KeepAliveOnce(ctx context.Context, id clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	if err := clock.Sleep(ctx, l.delay); err != nil {
		return nil, err
	}
	return l.Lease.KeepAliveOnce(ctx, id)
}

// A delay that renewals tolerate must not end the session through etcd's lease.
func TestSlowKeepAlivesKeepTheSession(t *testing.T) {
	t.Parallel()
	const ttl = 6 * time.Second
	db := startDatabase(t)
	db.kv.Etcd.Lease = slowLease{db.kv.Etcd.Lease, ttl / 4}
	checkSessionOutlastsFirstLease(t, db, ttl)
}

// hangingVoterLease never answers the first two tries of a keep-alive. Its tries share a deadline.
type hangingVoterLease struct {
	clientv3.Lease
	mu    sync.Mutex
	tries map[time.Time]int
}

func (l *hangingVoterLease) KeepAliveOnce(
	ctx context.Context, id clientv3.LeaseID,
) (*clientv3.LeaseKeepAliveResponse, error) {
	deadline, _ := ctx.Deadline()
	l.mu.Lock()
	l.tries[deadline]++
	try := l.tries[deadline]
	l.mu.Unlock()
	if try <= 2 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return l.Lease.KeepAliveOnce(ctx, id)
}

// All calls share one rotation of the voters, so consecutive tries of a keep-alive can reach the same voter.
func TestUnansweredKeepAliveIsRepeated(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	db.kv.Etcd.Lease = &hangingVoterLease{Lease: db.kv.Etcd.Lease, tries: map[time.Time]int{}}
	checkSessionOutlastsFirstLease(t, db, shortTTL)
}

func checkSessionOutlastsFirstLease(t *testing.T, db *Client, ttl time.Duration) {
	t.Helper()
	s, _ := startSession(t, db, ttl)
	beyondFirstLease := Boottime() + int64(2*ttl+time.Second)
	eventually.True(t, "a renewal after the first TTL", func() bool { return s.Deadline() > beyondFirstLease })
	if n := s.Incarnation(); n != 1 {
		t.Errorf("the session was lost: incarnation %d", n)
	}
}
