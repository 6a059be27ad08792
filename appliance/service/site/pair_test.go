package site

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/internal/eventually"
)

func TestTokenIsForOneClusterOnce(t *testing.T) {
	t.Parallel()
	maker, ctx := newCluster(t), t.Context()
	users := []*testCluster{newCluster(t), newCluster(t)}
	maker.token("keeps-the-port-open")

	replaced, withdrawn := maker.token("x"), maker.token("y")
	token := maker.token("x")
	must(t, maker.RemoveSite(ctx, "y", false))
	for _, void := range []api.SiteToken{replaced, withdrawn} {
		_, err := users[0].pair("maker", void)
		apitest.WantRefusal(t, err, api.Invalid, "was used, has expired or was withdrawn", "at site maker")
	}

	users[0].ahead.Store(int64(2 * tokenLife)) // only the maker's clock counts
	users[1].ahead.Store(int64(-2 * tokenLife))
	var errs [2]error
	var both sync.WaitGroup
	for i, user := range users {
		both.Go(func() { _, errs[i] = user.pair("maker", token) })
	}
	both.Wait()
	winner := slices.Index(errs[:], nil)
	if winner < 0 {
		t.Fatal(errs)
	}
	loser := users[1-winner]
	apitest.WantRefusal(t, errs[1-winner], api.Invalid, "was used")
	if got := maker.records().Sites["x"].Fingerprint; got != users[winner].records().Identity.Fingerprint {
		t.Fatalf("site x has the key %s", got)
	}

	late := maker.token("z")
	maker.ahead.Store(int64(tokenLife))
	_, err := loser.pair("maker", late)
	apitest.WantRefusal(t, err, api.Invalid, "has expired")
	if p := loser.records(); len(p.Sites) > 0 {
		t.Fatalf("a refused pairing left %v", p.Sites)
	}
}

func TestPairingWithOneselfOrTwice(t *testing.T) {
	t.Parallel()
	a, b := newCluster(t), newCluster(t)
	ctx, token := t.Context(), b.token("a", "V")
	_, err := b.pair("me", token)
	apitest.WantRefusal(t, err, api.Invalid, "created by this cluster")

	a.token("b") // both administrators have begun
	for range 2 {
		site, err := a.pair("b", token)
		wantWell(t, site, err)
		_, err = b.ChangeSite(ctx, "a", api.ChangeSite{Allow: &[]string{}})
		must(t, err)
	}
	site, err := a.pair("b", token)
	wantWell(t, site, err)
	if peer, err := b.Lookup(ctx, "a"); err != nil || len(peer.Allow) > 0 || len(a.records().Tokens) > 0 {
		t.Fatalf("the token's rules are back, or a token is left: %+v, %v", peer, err)
	}

	_, err = b.CreateSiteToken(ctx, api.CreateSiteToken{Name: "a"})
	apitest.WantRefusal(t, err, api.Exists, "site remove a")
	second := b.token("a2")
	_, err = a.pair("b2", second)
	apitest.WantRefusal(t, err, api.Exists, "already paired, as b")
	_, err = a.pair("b", second)
	apitest.WantRefusal(t, err, api.Exists, "is already paired with this cluster, as a")

	must(t, b.RemoveSite(ctx, "a", false)) // it keeps its key for the token
	if site, _ := a.Site(ctx, "b"); !strings.Contains(site.Problem, "does not know this cluster") {
		t.Fatalf("site %+v", site)
	}
	site, err = a.pair("b", second)
	wantWell(t, site, err)

	must(t, b.RemoveSite(ctx, "a2", false)) // now it forgets its key
	third := b.token("a")
	_, err = a.pair("b", third)
	apitest.WantRefusal(t, err, api.Exists, "site remove b")
	must(t, a.RemoveSite(ctx, "b", false))
	site, err = a.pair("b", third)
	wantWell(t, site, err)
}

// A cluster that was restored from another's database has its key.
func TestCopyOfAClusterPairsWithIt(t *testing.T) {
	t.Parallel()
	original, restored := newCluster(t), newCluster(t)
	token := original.token("copy")
	key := original.records().Identity
	must(t, restored.store.Change(t.Context(), func(p *records.Pairings) error { p.Identity = key; return nil }))
	site, err := restored.pair("original", token)
	wantWell(t, site, err)
}

// lossyRelay forwards connections to a node. It holds back what that sends after the handshake while lose is set.
type lossyRelay struct {
	net.Listener
	to   atomic.Pointer[string]
	lose atomic.Bool
}

func newRelay(t *testing.T) *lossyRelay {
	l, err := net.Listen("tcp", anyPort())
	must(t, err)
	r := &lossyRelay{Listener: l}
	var tasks sync.WaitGroup
	t.Cleanup(func() { l.Close(); tasks.Wait() })
	tasks.Go(func() {
		for first := true; ; first = false {
			near, err := l.Accept()
			if err != nil {
				return
			}
			tasks.Go(func() { r.forward(t.Context(), near, first) })
		}
	})
	return r
}

// forward loses nothing on the first connection, which only checks the release.
func (r *lossyRelay) forward(ctx context.Context, near net.Conn, first bool) {
	defer near.Close()
	defer context.AfterFunc(ctx, func() { near.Close() })()
	far, err := net.Dial("tcp", *r.to.Load())
	if err != nil {
		return
	}
	var reads atomic.Int32 // the first is the client's hello; it sends more only after all of the server's
	var up sync.WaitGroup
	defer up.Wait()
	defer near.Close()
	up.Go(func() {
		defer far.Close()
		_, _ = io.Copy(writerFunc(func(p []byte) (int, error) { reads.Add(1); return far.Write(p) }), near)
	})
	_, _ = io.Copy(writerFunc(func(p []byte) (int, error) {
		if !first && reads.Load() > 1 && r.lose.Load() {
			return 0, io.ErrClosedPipe
		}
		return near.Write(p)
	}), far)
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestPairingThatBreaksOffIsRepeated(t *testing.T) {
	t.Parallel()
	a, b, relay, ctx := newCluster(t), newCluster(t), newRelay(t), t.Context()
	outer := relay.Addr().String()
	token, err := b.CreateSiteToken(ctx, api.CreateSiteToken{Name: "a", Addresses: []string{outer}})
	must(t, err)
	relay.to.Store(&b.records().Listeners["n1"].Addresses[0])
	relay.lose.Store(true)
	_, err = a.pair("b", token)
	apitest.WantRefusal(t, err, api.Unavailable, "repeated with the same token")
	if half, err := b.Site(ctx, "a"); err != nil || !strings.Contains(half.Problem, "repeat `lunarctl site pair`") {
		t.Fatalf("site %+v, %v", half, err)
	}

	relay.lose.Store(false)
	a.startNode("n1", anyPort())
	site, err := a.pair("b", token)
	if wantWell(t, site, err); !slices.Equal(site.Addresses, []string{outer}) {
		t.Fatalf("addresses %v, want only the one that the token names", site.Addresses)
	}
}

func TestPairingSaysWhatIsInTheWay(t *testing.T) {
	t.Parallel()
	a, b, ctx := newCluster(t), newCluster(t), t.Context()
	for _, bad := range []struct {
		r    api.CreateSiteToken
		code api.Code
	}{
		{api.CreateSiteToken{Name: "../x"}, api.Invalid},
		{api.CreateSiteToken{Name: "x", SiteRules: api.SiteRules{Keep: "often"}}, api.Invalid},
		{api.CreateSiteToken{Name: "x", SiteRules: api.SiteRules{Allow: []string{"W"}}}, api.NotFound},
		{api.CreateSiteToken{Name: "x", SiteRules: api.SiteRules{Allow: []string{"V/a/../b"}}}, api.Invalid},
		{api.CreateSiteToken{Name: "x", SiteRules: api.SiteRules{Allow: []string{"V/.lunar-replicas"}}}, api.Invalid},
		{api.CreateSiteToken{Name: "x", Addresses: []string{"no address"}}, api.Invalid},
	} {
		_, err := b.CreateSiteToken(ctx, bad.r)
		apitest.WantRefusal(t, err, bad.code)
	}
	if p := b.records(); p.Identity != nil || len(p.Tokens)+len(p.Listeners) > 0 {
		t.Fatalf("bad input left %+v", p)
	}

	taken, err := net.Listen("tcp", anyPort())
	must(t, err)
	defer taken.Close()
	a.startNode("n1", taken.Addr().String())
	_, err = a.CreateSiteToken(ctx, api.CreateSiteToken{Name: "b"})
	apitest.WantRefusal(t, err, api.Unavailable, "no node listens", "address already in use")
	if left := a.records().Tokens; len(left) > 0 {
		t.Fatalf("tokens %v", left)
	}

	token := b.token("a")
	site, err := a.pair("b", token)
	if said := fmt.Sprint(site.Warnings); err != nil ||
		!strings.Contains(said, "site b cannot connect to this cluster") {
		t.Fatalf("site %+v, %v", site, err)
	}

	must(t, b.RemoveSite(ctx, "a", false))
	eventually.True(t, "the port is closed", func() bool { return len(b.records().Listeners) == 0 })
	_, err = a.Connect(ctx, "b", "")
	apitest.WantRefusal(t, err, api.Unavailable, "connection refused", "its lunard is stopped")

	for i := range maxSites {
		b.token(fmt.Sprint("s", i))
	}
	_, err = b.CreateSiteToken(ctx, api.CreateSiteToken{Name: "more"})
	apitest.WantRefusal(t, err, api.Full)
}
