package site

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/internal/eventually"
)

func TestCallsCarryThePresentRules(t *testing.T) {
	t.Parallel()
	a, b := pairedClusters(t)
	ctx, link := t.Context(), a.connect("b", "")
	want := func(link *Link, from Peer) {
		t.Helper()
		got, err := Call[whoAmI](ctx, link, "/who", "")
		from.Key = got.From.Key
		if err != nil || from.Key == "" || !reflect.DeepEqual(got.From, from) {
			t.Fatalf("%+v, %v; want %+v", got, err, from)
		}
	}
	want(link, Peer{Name: "a", Allow: []string{"V/a"}})
	want(b.connect("a", ""), Peer{Name: "b"})
	_, err := Call[whoAmI](ctx, link, "/who", "ab")
	if apitest.WantRefusal(t, err, api.Forbidden, "site b: ", "only to V/a", "at site b: "); !IsRefusal(err) {
		t.Fatal("it is no refusal")
	}
	_, err = Call[whoAmI](ctx, link, "/later", "")
	apitest.WantRefusal(t, err, api.Refused, "does not support the request", "upgrade")
	_, err = Call[whoAmI](ctx, link, "/who", strings.Repeat("x", MaxMessage))
	apitest.WantRefusal(t, err, api.TooLarge)

	_, err = b.ChangeSite(ctx, "a", api.ChangeSite{Allow: &[]string{"V"}, Keep: new("daily=7")})
	must(t, err)
	must(t, b.catalog.RenameVolume(ctx, b.volumeID, "W"))
	_, err = b.catalog.AddVolume(ctx, records.Volume{Name: "V", WWID: "2"})
	must(t, err)
	want(link, Peer{Name: "a", Allow: []string{"W"}, Keep: "7 daily"})

	r, err := http.NewRequestWithContext(ctx, http.MethodPost, link.URL("/who"), strings.NewReader(`""`))
	must(t, err)
	r.Header.Set(protocolHeader, "2")
	resp, err := link.transport.RoundTrip(r)
	must(t, err)
	defer resp.Body.Close()
	apitest.WantRefusal(t, link.Refusal(resp), api.Refused, "version 1", "upgrade")
}

func TestRemovalEndsWhatIsUnderWay(t *testing.T) {
	t.Parallel()
	a, b := pairedClusters(t)
	ctx, other := t.Context(), b.startNode("n2", "")
	b.token("keeps-the-port-open")
	ended := make(chan error, 2)
	for _, link := range []*Link{a.connect("b", ""), b.connect("a", "")} {
		go func() { _, err := Call[int](ctx, link, "/hold", 0); ended <- err }()
	}
	handlers := []context.Context{<-a.holding, <-b.holding}

	other.BindReplicas(func(context.Context) (map[string][]string, error) {
		return map[string][]string{"a": {"vms"}}, nil
	})
	apitest.WantRefusal(t, other.RemoveSite(ctx, "a", false), api.Refused, "has replicas: vms", "--force")
	must(t, other.RemoveSite(ctx, "a", true))
	for _, handler := range handlers {
		eventually.True(t, "the handler is told to end", func() bool { return handler.Err() != nil })
		if err := <-ended; api.CodeOf(err) != api.Unavailable || IsRefusal(err) {
			t.Fatal(err)
		}
	}
	_, err := a.Connect(ctx, "b", "")
	apitest.WantRefusal(t, err, api.Unavailable, "does not know this cluster")
	_, err = b.Connect(ctx, "a", "")
	apitest.WantRefusal(t, err, api.NotFound, "site list")
}

func TestAddressesFollowTheNodes(t *testing.T) {
	t.Parallel()
	a, b := pairedClusters(t)
	ctx := t.Context()
	second := b.startNode("n2", anyPort())
	a.awaitAddresses("b", func(all []records.SiteAddress) bool { return len(all) == 2 })
	for _, node := range []string{"n1", "n2"} {
		eventually.True(t, "the preferred node answers", func() bool {
			link := a.connect("b", node)
			got, err := Call[whoAmI](ctx, link, "/who", "")
			if err != nil || got.Node != link.Node() {
				t.Fatalf("the link to %s leads to %+v, %v", link.Node(), got, err)
			}
			return got.Node == node
		})
	}

	pinned := a.connect("b", "n2")
	second.stop()
	if link := a.connect("b", "n2"); link.Node() != "n1" {
		t.Fatalf("node %s answers", link.Node())
	}
	b.startNode("n3", pinned.address)
	eventually.True(t, "another node at that address refuses", func() bool {
		_, err := Call[whoAmI](ctx, pinned, "/who", "")
		if err == nil && pinned.Node() == "n2" {
			t.Fatal("node n3 has served a link to n2")
		}
		return err == nil || strings.Contains(err.Error(), "responded instead of")
	})

	before := b.records().Sites["a"].Addresses
	a.startNode("n1", anyPort())
	b.awaitAddresses("a", func(all []records.SiteAddress) bool { return !slices.Equal(all, before) })
	b.connect("a", "")

	own := b.records().Listeners["n1"].Addresses
	site, err := b.ChangeSite(ctx, "a", api.ChangeSite{Addresses: own})
	if a.connect("b", ""); err != nil || !strings.Contains(site.Problem, errOtherKey.Error()) ||
		!slices.Equal(addressTexts(b.records().Sites["a"].Addresses), own) {
		t.Fatalf("site %+v, %v", site, err)
	}
	_, err = b.ChangeSite(ctx, "a", api.ChangeSite{Addresses: []string{autoAddresses}})
	must(t, err)
	a.connect("b", "")
	b.connect("a", "")
}

func TestCheckAllowed(t *testing.T) {
	peer := Peer{Allow: []string{"V/a", "W"}}
	for place, want := range map[[2]string]bool{
		{"V", "a"}: true, {"V", "a/b.img"}: true, {"W", ""}: true, {"W", "x"}: true,
		{"V", ""}: false, {"V", "ab"}: false, {"V", "a/../b"}: false, {"V", "/a"}: false, {"V/a", "b"}: false,
		{"WW", ""}: false, {"", "W"}: false, {"W", ".."}: false, {"w", ""}: false,
	} {
		if err := peer.CheckAllowed(place[0], place[1]); (err == nil) != want {
			t.Errorf("%q: %v", place, err)
		}
	}
}

// fakeConn is a connection that is never used.
type fakeConn struct {
	net.Conn
	from   string
	closed bool
}

func (c *fakeConn) Close() error { c.closed = true; return nil }

func (c *fakeConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.from))
}

func TestConnectionsAreBounded(t *testing.T) {
	var table connectionTable
	table.setSites(map[string]*records.Site{"a": {Fingerprint: "a"}, "b": {Fingerprint: "b"}})
	accept := func(from string) (*fakeConn, *siteConn) {
		conn := &fakeConn{from: from}
		c := table.addStranger(conn)
		t.Cleanup(func() { c.Close() })
		return conn, c
	}
	slow, ofSite := accept("192.0.2.1:1")
	oldest, _ := accept("192.0.2.2:1")
	for range 2 * maxStrangers {
		accept("192.0.2.2:1")
	}
	if slow.closed || !oldest.closed || len(table.strangers) != maxStrangers {
		t.Fatalf("%d strangers; closed: the site's %v, the oldest %v", len(table.strangers), slow.closed, oldest.closed)
	}
	admit := func(c *siteConn, key string) error { _, err := table.admit(c, key); return err }
	must(t, admit(ofSite, "a"))
	for range maxSiteConnections - 1 {
		_, c := accept("192.0.2.1:1")
		must(t, admit(c, "a"))
	}
	_, more := accept("192.0.2.1:1")
	apitest.WantRefusal(t, admit(more, "a"), api.TooMany)
	must(t, admit(ofSite, "a"))
	if _, c := accept("192.0.2.3:1"); admit(c, "b") != nil || !errors.Is(admit(c, "c"), errUnknownSite) {
		t.Fatal("another site is kept out, or an unknown one let in")
	}
	ofSite.Close()
	must(t, admit(more, "a"))
}

func TestParseAddress(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.1": "192.0.2.1:3347", "2001:db8::1": "[2001:db8::1]:3347", "[2001:db8::1]": "[2001:db8::1]:3347",
		"[2001:db8::1]:80": "[2001:db8::1]:80", "dr.example.org:01": "dr.example.org:1", "dr": "dr:3347",
		"": "", ":3347": "", "0.0.0.0": "", "[::]:3347": "", "fe80::1": "", "224.0.0.1": "", "192.0.2": "", "dr:0": "",
		"dr:65536": "", "https://dr": "", "a b": "", "user@dr": "", "192.0.2.1/24": "", strings.Repeat("a", 130): "",
	} {
		if got, err := parseAddress(text); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}

func FuzzParseAddress(f *testing.F) {
	f.Add("[2001:db8::1]:80")
	f.Add("dr.example.org")
	f.Fuzz(func(t *testing.T, text string) {
		address, err := parseAddress(text)
		if err != nil {
			return
		}
		if again, err := parseAddress(address); err != nil || again != address || strings.ContainsAny(address, " /@") {
			t.Fatalf("%q, then %q, %v", address, again, err)
		}
	})
}

func FuzzParseRefusal(f *testing.F) {
	f.Add([]byte(`{"code":"unauthorized","message":"a\u001b[2J\nb","hint":"\u202e"}`))
	f.Add([]byte(`{"code":"unreachable","message":"` + strings.Repeat("x", 30*maxFarText) + `"}`))
	f.Add([]byte("404 page not found"))
	f.Fuzz(func(t *testing.T, data []byte) {
		err := parseRefusal("b", http.StatusBadRequest, data)
		text := err.Error()
		if terminal.Escape(text) != text || len(text) > 21*maxFarText || !strings.HasPrefix(text, "site b") ||
			err.Code == api.Unauthorized || err.Code == api.Unreachable {
			t.Fatalf("%s: %q", err.Code, text)
		}
	})
}

func TestReasonOfASitesRefusal(t *testing.T) {
	for _, body := range []string{
		`{"code":"not-found","message":"any words","reason":"replica-unknown"}`,
		`{"code":"not-found","message":"it has no such replica, or has it with a site of another name"}`, // 0.8
	} {
		if e := parseRefusal("b", http.StatusNotFound, []byte(body)); e.Reason != api.ReplicaUnknown {
			t.Errorf("%s becomes %#v", body, e)
		}
	}
}
