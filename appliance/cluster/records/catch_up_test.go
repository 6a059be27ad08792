package records

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

func TestFollowOutlastsCompaction(t *testing.T) {
	t.Parallel()
	db := NewCatalog(etcdtest.Start(t))
	ctx, cancel := context.WithTimeout(t.Context(), etcdtest.WaitLimit)
	defer cancel()
	for _, id := range []string{"d", "c", "b", "a"} {
		must(t, db.AppendOnce(ctx, id, Event{Text: id}))
	}
	events, revision, err := db.Events(ctx)
	must(t, err)
	_, err = db.kv.Etcd.Compact(ctx, revision)
	must(t, err)
	got := ""
	err = db.Follow(ctx, events[0].Revision, func(e Event) error {
		got += e.Text
		if e.Text == "z" {
			cancel()
			return nil
		}
		return db.AppendOnce(ctx, "z", Event{Text: "z"})
	})
	if got != "cbaz" {
		t.Fatalf("followed %q: %v", got, err)
	}
}

// readMeter records the largest number of values in one response.
type readMeter struct {
	clientv3.KV
	most int
}

func (m *readMeter) note(kvs []*mvccpb.KeyValue) {
	if len(kvs) > 0 && len(kvs[0].Value) > 0 {
		m.most = max(m.most, len(kvs))
	}
}

func (m *readMeter) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	resp, err := m.KV.Get(ctx, key, opts...)
	if err == nil {
		m.note(resp.Kvs)
	}
	return resp, err
}

func (m *readMeter) Txn(ctx context.Context) clientv3.Txn { return meteredTxn{m.KV.Txn(ctx), m} }

type meteredTxn struct {
	clientv3.Txn
	meter *readMeter
}

func (x meteredTxn) Then(ops ...clientv3.Op) clientv3.Txn {
	x.meter.most = max(x.meter.most, len(ops))
	return x.Txn.Then(ops...)
}

func TestReservationsAreReadInPages(t *testing.T) {
	t.Parallel()
	const units = 40
	etcd := etcdtest.Start(t).Etcd
	meter := &readMeter{KV: etcd.KV}
	db := NewCatalog(&store.KV{Etcd: &clientv3.Client{KV: meter, Watcher: etcd.Watcher}})
	ctx, cancel := context.WithTimeout(t.Context(), etcdtest.WaitLimit)
	defer cancel()
	for i := range units {
		_, err := db.SwapReservations(ctx, strconv.Itoa(i), 0, []byte("record"))
		must(t, err)
	}
	seen := map[string]int64{}
	wantErr(t, db.WatchReservations(ctx, func(naa string, _ []byte, revision int64) {
		seen[naa] = revision
		if len(seen) == units {
			cancel()
		}
	}), context.Canceled)
	if meter.most > units/2 {
		t.Fatalf("%d records in one response", meter.most)
	}
}

// gatedKV holds transactions until maxConcurrentPages of them have begun, and then fails the first.
type gatedKV struct {
	clientv3.KV
	begun atomic.Int32
	open  chan struct{}
}

func (g *gatedKV) Txn(ctx context.Context) clientv3.Txn {
	number := g.begun.Add(1)
	if number == maxConcurrentPages {
		close(g.open)
	}
	select {
	case <-g.open:
	case <-ctx.Done():
	}
	if number == 1 {
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		return g.KV.Txn(canceled)
	}
	return g.KV.Txn(ctx)
}

func TestConcurrentPagesOutlastAFailedPage(t *testing.T) {
	t.Parallel()
	kv := etcdtest.Start(t)
	naas := make([]string, maxConcurrentPages*recordsPerPage+1)
	for i := range naas {
		naas[i] = strconv.Itoa(i)
		_, err := NewCatalog(kv).SwapReservations(t.Context(), naas[i], 0, []byte(naas[i]))
		must(t, err)
	}
	gate := &gatedKV{KV: kv.Etcd.KV, open: make(chan struct{})}
	db := NewCatalog(&store.KV{Etcd: &clientv3.Client{KV: gate}})
	var read atomic.Int32
	err := db.ReadReservations(t.Context(), naas[1:], func(naa string, r Reservations) {
		read.Add(1)
		if naa == naas[0] || string(r.Blob) != naa {
			t.Errorf("got record %q of unit %s", r.Blob, naa)
		}
	})
	if err == nil || read.Load() != (maxConcurrentPages-1)*recordsPerPage {
		t.Fatalf("read %d records: %v", read.Load(), err)
	}
}
