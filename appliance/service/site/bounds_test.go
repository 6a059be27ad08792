package site

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/sitetext"
	"lunar/internal/eventually"
)

func TestMessagesAreBounded(t *testing.T) {
	t.Parallel()
	a, b := pairedClusters(t)
	ctx, link := t.Context(), a.connect("b", "")
	list := func(n int) json.RawMessage { return json.RawMessage("[" + strings.Repeat("0,", n) + "0]") }
	commas := strings.Repeat(`",`, maxValues+1)
	if got, err := Call[string](ctx, link, "/echo", commas); err != nil || got != commas {
		t.Fatalf("%d bytes, %v", len(got), err)
	}
	_, err := Call[any](ctx, link, "/echo", list(maxValues))
	apitest.WantRefusal(t, err, api.Invalid, "site b", "more than 500000 values")
	_, err = Call[any](ctx, link, "/large-list", maxValues+1)
	apitest.WantRefusal(t, err, api.Unavailable, "more than 500000 values")
	_, err = Call[any](ctx, link, "/list", maxSmallMessage/2)
	apitest.WantRefusal(t, err, api.Unavailable, "more than 256")

	link.large = largeRoutes{pathHello: true} // a caller that does not keep to the limit
	if _, err = Call[any](ctx, link, pathHello, list(maxSmallMessage/2)); err == nil ||
		IsRefusal(err) && api.CodeOf(err) != api.TooLarge { // the refusal may be lost with the unread call
		t.Fatal(err)
	}

	// A running call holds what it decodes to, and gives all back.
	b.connections.mu.Lock()
	share := b.connections.sites[a.records().Identity.Fingerprint]
	b.connections.mu.Unlock()
	call, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() { defer close(ended); _, _ = Call[any](call, link, "/wait", list(999)) }()
	<-b.holding
	free := func(n int64) bool {
		if !share.memory.TryAcquire(n) {
			return false
		}
		share.memory.Release(n)
		return true
	}
	rest := siteMemory - int64(len(list(999))) - 1000*valueBytes
	eventually.True(t, "the rest is free", func() bool { return free(rest) })
	if free(rest + 1) {
		t.Error("the values are not counted")
	}
	cancel()
	<-ended
	eventually.True(t, "all is free", func() bool { return free(siteMemory) })
}

func FuzzCountValues(f *testing.F) {
	f.Add([]byte(`["\\",{},"\",",[1,2]]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		var list []json.RawMessage
		_ = json.Unmarshal(data, &list)
		if n := countValues(data); n < int64(len(list)) || n > int64(len(data)) {
			t.Fatalf("%d values for %d elements", n, len(list))
		}
	})
}

func TestLoopbackIsTakenOnlyFromLoopback(t *testing.T) {
	told := withoutNodes([]string{"127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.2]:1", "192.0.2.1:1"})
	for from, want := range map[string]int{"192.0.2.1:9": 1, "": 1, "127.0.0.1:9": 4, "[::1]:9": 4} {
		if got := usableAddresses(told, from); len(got) != want || got[want-1] != told[3] {
			t.Errorf("from %q: %v", from, got)
		}
	}
}

func TestCallBackTellsNothingOfTheNetwork(t *testing.T) {
	t.Parallel()
	a, b, ctx := newCluster(t), newCluster(t), t.Context()
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	_, port, err := net.SplitHostPort(plain.Listener.Addr().String())
	must(t, err)
	token := b.token("a")
	var heard []string
	for _, c := range [][2]string{
		{plain.Listener.Addr().String(), "HTTP response"}, {"localhost:" + port, errLocalName.Error()},
	} {
		site, err := a.PairSite(ctx, api.PairSite{Name: "b", Token: token.Token, Addresses: c[:1]})
		must(t, err)
		heard = append(heard, fmt.Sprint(site.Warnings))
		eventually.True(t, "the administrator there is told why", func() bool {
			a.connect("b", "")
			site, err := b.Site(ctx, "a")
			return err == nil && strings.Contains(site.Problem, c[1])
		})
	}
	if heard[0] != heard[1] || !strings.Contains(heard[0], "site show a") {
		t.Fatalf("the caller hears %q", heard)
	}
	site, err := b.ChangeSite(ctx, "a", api.ChangeSite{Addresses: []string{"localhost:" + port}})
	if err != nil || strings.Contains(site.Problem, errLocalName.Error()) {
		t.Fatalf("the administrator's own address: %+v, %v", site, err)
	}
	if got := sitetext.WithoutAddresses("sending: " + site.Problem); got != "sending: site a does not answer" {
		t.Fatal(got)
	}
}

func TestKeepIsOneThatReplicasCanFollow(t *testing.T) {
	t.Parallel()
	a, b := pairedClusters(t)
	ctx, rules := t.Context(), api.SiteRules{Keep: "600 last"}
	b.BindKeepCheck(func(keep string) error { return api.Errorf(api.Invalid, "%s is too much", keep) })
	_, err := b.CreateSiteToken(ctx, api.CreateSiteToken{Name: "c", SiteRules: rules})
	apitest.WantRefusal(t, err, api.Invalid, "600 last is too much")
	_, err = b.PairSite(ctx, api.PairSite{Name: "c", Token: a.token("c").Token, SiteRules: rules})
	apitest.WantRefusal(t, err, api.Invalid, "too much")
	_, err = b.ChangeSite(ctx, "a", api.ChangeSite{Keep: &rules.Keep})
	apitest.WantRefusal(t, err, api.Invalid, "too much")
	_, err = b.ChangeSite(ctx, "a", api.ChangeSite{Keep: new("")})
	must(t, err)
}

func TestPairingNamesTheReplicasThatItHandsOver(t *testing.T) {
	t.Parallel()
	a, b := newCluster(t), newCluster(t)
	for _, c := range []*testCluster{a, b} {
		c.BindReplicas(func(context.Context) (map[string][]string, error) {
			return map[string][]string{"old": {"db", "vms"}, "other": {"mail"}}, nil
		})
	}
	site, err := a.pair("old", b.token("old"))
	want := sitetext.Inheritance("old", []string{"db", "vms"})
	if err != nil || !slices.Equal(site.Warnings, []string{want}) {
		t.Fatalf("site %+v, %v", site, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !strings.Contains(b.events[0], want) {
		t.Fatalf("events %q", b.events)
	}
}

func TestStrangersCauseFewReads(t *testing.T) {
	t.Parallel()
	s, now := NewService(Deps{Catalog: records.NewCatalog(etcdtest.Start(t))}), time.Now()
	s.now = func() time.Time { return now }
	request := func() *http.Request {
		return hearProgress(httptest.NewRequestWithContext(t.Context(), http.MethodPost, pathPair, strings.NewReader("{}")))
	}
	for _, want := range []int{strangerBurst, strangerReads} {
		reads := 0
		for range 3 * strangerBurst {
			before := s.view.Load()
			if _, err := s.authenticate(request(), "stranger"); !errors.Is(err, errUnknownSite) {
				t.Fatal(err)
			}
			if s.view.Load() != before {
				reads++
			}
		}
		if reads != want {
			t.Fatalf("%d reads, want %d", reads, want)
		}
		apitest.WantRefusal(t, s.answerPair(httptest.NewRecorder(), request(), "stranger"), api.Unavailable, "too many")
		now = now.Add(time.Second)
	}
}
