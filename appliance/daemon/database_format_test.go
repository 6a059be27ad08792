package daemon

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

func (b *testNode) putRecord(key string, value any) {
	b.t.Helper()
	op, err := store.PutOp(key, value)
	must(b.t, err)
	_, err = b.daemon.db.KV.Etcd.Do(b.t.Context(), op)
	must(b.t, err)
}

func (b *testNode) storedFormat() int {
	b.t.Helper()
	format, err := b.daemon.db.KV.StoredFormat(b.t.Context())
	must(b.t, err)
	return format
}

func TestFormatRisesWithTheLastMember(t *testing.T) {
	b, ctx := newTestNode(t).inCluster(), t.Context()
	_, err := b.start().InitCluster(ctx)
	must(t, err)
	b.putRecord(store.MemberKeys+"old", records.Member{Name: "old", Number: 9, Address: "127.0.0.9",
		Features: []string{api.FeatureTOTP}})
	b.putRecord(store.FormatKey, store.Object{})
	b.restart()
	if got := b.storedFormat(); got != 4 {
		t.Fatalf("format %d beside a member that writes format 4", got)
	}
	b.putRecord(store.WaitingKeys+"v", store.Object{"schedules": []store.Object{{"keep": "1 day"}}})
	must(t, b.daemon.db.SetFeatures(ctx, "old", api.Features()))
	eventually.True(t, "the current format", func() bool { return b.storedFormat() == store.Format })
	waiting, err := store.Get[store.Object](ctx, b.daemon.db.KV, store.WaitingKeys+"v")
	if err != nil || !strings.Contains(fmt.Sprint(waiting.Value), "1 daily") {
		t.Errorf("%v, %v", waiting.Value, err)
	}
}

func TestNodeStopsWhenTheFormatIsNewer(t *testing.T) {
	b := newTestNode(t)
	b.start()
	if got := b.storedFormat(); got != store.Format {
		t.Fatalf("a new database has format %d", got)
	}
	_, err := b.daemon.db.KV.RaiseFormat(t.Context(), store.Format+1)
	must(t, err)
	select {
	case <-b.daemon.stopper.requested:
	case <-time.After(time.Minute):
		t.Fatal("the node goes on")
	}
	failure := *b.daemon.stopper.failure.Load()
	b.stop()
	_, refusal := Open(t.Context(), b.config, slog.New(slog.DiscardHandler))
	for _, err := range []error{failure, refusal} {
		if !errors.Is(err, store.ErrNewerFormat) || !strings.Contains(err.Error(), "upgrade this node") {
			t.Errorf("%v", err)
		}
	}
}
