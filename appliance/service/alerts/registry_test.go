package alerts

import (
	"context"
	"log/slog"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/migrations"
	"lunar/appliance/service/problemkind"
)

// A stored problem has a kind and a page, also if a released node has raised it.
func TestStoredProblemsHaveKinds(t *testing.T) {
	ctx, kv := t.Context(), etcdtest.Start(t)
	alerts := records.NewCatalog(kv).AlertStore()
	released := problemkind.AutoGrowFailed.Newf(problemkind.Subject{Name: "V", ID: "01"}, "no room")
	if err := alerts.Raise(ctx, records.RaisedAlert{
		Key: "auto-grow/01", Health: "warning", About: "V", Text: "no room", Advice: released.Advice,
	}); err != nil {
		t.Fatal(err)
	}
	raised := problemkind.ScheduleSlow.Newf(problemkind.Subject{Name: "nightly"}, "too slow")
	raised.Advice = "words from which no kind follows"
	registry := NewRegistry(slog.New(slog.DiscardHandler), alerts)
	registry.Raise(ctx, raised)
	registry.flush(ctx)
	if _, err := migrations.Run(ctx, kv, 4, slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	got, err := (&Service{store: alerts}).StoredProblems(ctx)
	if want := []api.Problem{released, raised}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%+v, %v, want %+v", got, err, want)
	}
}

func TestPeriodicResolveEndsWithItsContext(t *testing.T) {
	registry := NewRegistry(slog.New(slog.DiscardHandler), records.NewCatalog(etcdtest.Start(t)).AlertStore())
	p := problemkind.ReplicaLeftover.Newf(problemkind.Subject{ID: "01"}, "x")
	registry.Raise(t.Context(), p)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for _, ctx := range []context.Context{canceled, t.Context()} {
		failed := registry.ResolveIfRaised(ctx, p.Key) != nil
		keys, err := registry.Keys(t.Context())
		if err != nil || failed != (ctx == canceled) || slices.Contains(keys, p.Key) != failed {
			t.Errorf("context %v: failed: %t, raised: %q, %v", ctx.Err(), failed, keys, err)
		}
	}
}
