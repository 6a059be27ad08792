package export

import (
	"context"
	"encoding/hex"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// databaseNode is a storeRig with a real database and a real session. It has no watch: tests deliver the records.
type databaseNode struct {
	*storeRig
	link    *sessionLink
	kv      *store.KV
	client  *elections.Client
	catalog *records.Catalog
}

// sessionLink implements otherNodes as clusterNodes does, with faults.
type sessionLink struct {
	*fakeCluster
	session  *elections.Session
	cutOff   atomic.Bool
	timesOut atomic.Bool                                 // the next acknowledgement
	late     atomic.Pointer[[]elections.Acknowledgement] // the acknowledgement that has timed out
	writes   atomic.Int32
}

func (l *sessionLink) incarnation() sessionIncarnation {
	return sessionIncarnation{l.session, l.session.Incarnation()}
}

func (l *sessionLink) bind(ctx context.Context) (elections.AckLease, error) {
	return l.session.BindAcknowledgements(ctx)
}

func (l *sessionLink) acknowledge(ctx context.Context, acks ...elections.Acknowledgement) (elections.AckLease, error) {
	if l.cutOff.Load() {
		return 0, elections.ErrSessionLost
	}
	if l.timesOut.Swap(false) {
		l.late.Store(&acks)
		return 0, store.ErrUnavailable
	}
	l.writes.Add(1)
	return l.session.AckReservations(ctx, acks...)
}

func (l *sessionLink) leave(ctx context.Context, naa string) error {
	if l.cutOff.Load() {
		return elections.ErrSessionLost
	}
	return l.session.LeaveReservations(ctx, naa)
}

type noIncarnationLog struct{}

func (noIncarnationLog) CheckIncarnation(uint64) error  { return nil }
func (noIncarnationLog) RecordIncarnation(uint64) error { return nil }

func newDatabaseNode(t *testing.T, database *store.KV, name string) *databaseNode {
	kv := &store.KV{Node: name, Etcd: database.Etcd}
	n := &databaseNode{
		storeRig: newStoreRig(t), kv: kv,
		client: elections.NewClient(kv, noIncarnationLog{}), catalog: records.NewCatalog(kv),
	}
	options := elections.SessionOptions{TTL: elections.MaxTTL, Log: slog.New(slog.DiscardHandler)}
	session, err := n.client.StartSession(t.Context(), options)
	must(t, err)
	t.Cleanup(session.Close)
	n.link = &sessionLink{fakeCluster: n.cluster, session: session}
	n.db = n.catalog
	n.nodes = n.link
	return n
}

// rigNAA returns the NAA of the unit that storeRig.serve makes.
func rigNAA(number int) string { return hex.EncodeToString(fmt.Appendf(nil, "\x30%07d", number)) }

// await polls faster than package eventually, since a simulation waits thousands of times.
func (n *databaseNode) await(what string, done func() bool) {
	for began := time.Now(); !done(); time.Sleep(100 * time.Microsecond) {
		if time.Since(began) > etcdtest.WaitLimit {
			n.t.Fatalf("timed out: %s", what)
		}
	}
}

func (n *databaseNode) awaitPublished() {
	n.await("all is published", func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return len(n.unpublished) == 0
	})
}

// loseSession returns when the next incarnation has begun.
func (n *databaseNode) loseSession() {
	before := n.link.session.Incarnation()
	n.link.session.Renew("test")
	n.await("a new incarnation", func() bool { return n.link.session.Incarnation() > before })
}

// change stores a new record, as another node would, and returns its revision.
func (n *databaseNode) change(naa string) int64 {
	stored, err := n.catalog.LoadReservations(n.t.Context(), naa)
	must(n.t, err)
	revision, err := n.catalog.SwapReservations(n.t.Context(), naa, stored.Revision, []byte(`{"version":2}`))
	must(n.t, err)
	return revision
}

func TestStartupAndResumeWriteNothingForEachUnit(t *testing.T) {
	const batches = 3
	n := newDatabaseNode(t, etcdtest.Start(t), "n1")
	var units []string
	for i := range batches * elections.MaxAcknowledgements {
		units = append(units, rigNAA(i))
		n.change(rigNAA(i))
	}
	finish := n.announceIfMany(units)
	for i := range units {
		n.serve(i)
	}
	finish()
	n.awaitPublished()
	if writes := n.link.writes.Swap(0); writes != batches {
		t.Errorf("the start has made %d writes for %d units", writes, len(units))
	}
	n.loseSession()
	must(t, n.renew(t.Context()))
	n.awaitPublished()
	if writes := n.link.writes.Load(); writes != 0 {
		t.Errorf("the resumption has made %d writes of acknowledgements", writes)
	}
}
