package site

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/internal/eventually"
)

var must = etcdtest.Must

func TestMain(m *testing.M) { os.Exit(etcdtest.Run(m)) }

// testCluster is a real database, and the services of its nodes on real ports.
type testCluster struct {
	*Service // of the first node
	t        *testing.T
	catalog  *records.Catalog
	volumeID string
	ahead    atomic.Int64 // its clock's error
	holding  chan context.Context

	mu     sync.Mutex // guards what follows
	nodes  []*testNode
	events []string
}

type testNode struct {
	*Service
	stop func()
}

type plainKeys struct{}

func (plainKeys) Seal(s members.Secret, _ string) []byte { return []byte(s) }

func (plainKeys) Unseal(b []byte, _ string) (members.Secret, error) { return members.Secret(b), nil }

// otherNodes is a cluster as one of its nodes sees it.
type otherNodes struct {
	c    *testCluster
	self string
}

func (o otherNodes) Present() []records.Member { return o.All() }

func (o otherNodes) All() (all []records.Member) {
	o.c.mu.Lock()
	defer o.c.mu.Unlock()
	for _, n := range o.c.nodes {
		if n.deps.Node != o.self {
			all = append(all, records.Member{Name: n.deps.Node})
		}
	}
	return all
}

func (c *testCluster) Record(_ context.Context, e records.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, e.Text)
}

// newCluster returns a cluster with node n1 and the volume V.
func newCluster(t *testing.T) *testCluster {
	t.Helper()
	c := &testCluster{t: t, catalog: records.NewCatalog(etcdtest.Start(t)), holding: make(chan context.Context, 1)}
	v, err := c.catalog.AddVolume(t.Context(), records.Volume{Name: "V", WWID: "1"})
	must(t, err)
	c.volumeID = v.ID
	c.startNode("n1", anyPort())
	return c
}

// anyPort returns a loopback address that no other listener has.
func anyPort() string { return etcdtest.NewAddress() + ":0" }

// whoAmI is the answer of the route /who.
type whoAmI struct {
	Node string
	From Peer
}

// startNode adds a node, or restarts the one of that name.
func (c *testCluster) startNode(name, address string) *testNode {
	s := NewService(Deps{
		Node: name, Address: address, Log: slog.New(slog.DiscardHandler), Catalog: c.catalog, Keys: plainKeys{},
		Nodes: otherNodes{c, name}, Events: c,
	})
	s.now = func() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) }
	HandleCall(s, "/who", func(_ context.Context, from Peer, folder string) (whoAmI, error) {
		if folder != "" {
			return whoAmI{}, from.CheckAllowed("V", folder)
		}
		return whoAmI{name, from}, nil
	})
	HandleCall(s, "/echo", func(_ context.Context, _ Peer, in any) (any, error) { return in, nil })
	for _, path := range []string{"/list", "/large-list"} {
		HandleCall(s, path, func(_ context.Context, _ Peer, n int) ([]int, error) { return make([]int, n), nil })
	}
	for _, path := range []string{"/length", "/large-length"} {
		HandleCall(s, path, func(_ context.Context, _ Peer, text string) (int, error) { return len(text), nil })
	}
	s.AllowLarge("/large-length")
	s.AllowLarge("/echo")
	s.AllowLarge("/large-list")
	HandleCall(s, "/wait", func(ctx context.Context, _ Peer, _ any) (any, error) {
		c.holding <- ctx
		<-ctx.Done()
		return nil, ctx.Err()
	})
	s.Handle("POST /hold", func(_ http.ResponseWriter, r *http.Request, _ Peer) {
		_, _ = io.Copy(io.Discard, r.Body)
		c.holding <- r.Context()
		<-r.Context().Done()
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	n := &testNode{s, func() { cancel(); running.Wait() }}
	c.t.Cleanup(n.stop)
	c.mu.Lock()
	former := slices.Clone(c.nodes)
	c.nodes = append(slices.DeleteFunc(c.nodes, func(o *testNode) bool { return o.deps.Node == name }), n)
	c.mu.Unlock()
	for _, o := range former {
		if o.deps.Node == name {
			o.stop()
		}
	}
	if name == "n1" {
		c.Service = s
	}
	running.Go(func() { s.Run(ctx) })
	return n
}

func (c *testCluster) token(name string, allow ...string) api.SiteToken {
	c.t.Helper()
	r := api.CreateSiteToken{Name: name, SiteRules: api.SiteRules{Allow: allow}}
	token, err := c.CreateSiteToken(c.t.Context(), r)
	must(c.t, err)
	return token
}

func (c *testCluster) pair(name string, token api.SiteToken) (api.Site, error) {
	return c.PairSite(c.t.Context(), api.PairSite{Name: name, Token: token.Token})
}

// pairedClusters returns two clusters that know each other as "a" and "b". a may replicate to V/a.
func pairedClusters(t *testing.T) (a, b *testCluster) {
	t.Helper()
	a, b = newCluster(t), newCluster(t)
	site, err := a.pair("b", b.token("a", "V/a/"))
	wantWell(t, site, err)
	return a, b
}

func wantWell(t *testing.T, site api.Site, err error) {
	t.Helper()
	if err != nil || site.Problem != "" || len(site.Warnings) > 0 {
		t.Fatalf("site %+v, %v", site, err)
	}
}

func (c *testCluster) connect(name, prefer string) *Link {
	c.t.Helper()
	link, err := c.Connect(c.t.Context(), name, prefer)
	must(c.t, err)
	c.t.Cleanup(link.Close)
	return link
}

func (c *testCluster) records() *records.Pairings {
	c.t.Helper()
	p, err := c.store.Read(c.t.Context())
	must(c.t, err)
	return p
}

// awaitAddresses waits until the stored addresses of a site are as wanted. It does not call that site.
func (c *testCluster) awaitAddresses(name string, wanted func([]records.SiteAddress) bool) {
	c.t.Helper()
	eventually.True(c.t, "the addresses are known", func() bool { return wanted(c.records().Sites[name].Addresses) })
}
