package daemon

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

// holdConnection makes a call on a new connection from 127.0.0.host, and leaves the connection open.
func (c *remoteCaller) holdConnection(host byte) (hangUp func(), err error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}
	transport := &http.Transport{TLSClientConfig: c.tls, DialContext: dialer.DialContext}
	c.t.Cleanup(transport.CloseIdleConnections)
	r, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, c.token.Server+"/v1/version", nil)
	must(c.t, err)
	r.Header.Set("Authorization", "Bearer "+c.token.Secret)
	resp, err := transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if text, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		c.t.Fatalf("%s: %s, %v", resp.Status, text, err)
	}
	return transport.CloseIdleConnections, nil
}

func TestLimitsOfAPIConnections(t *testing.T) {
	const perAddress, total, key = 512, 2048, "node/n1/limit/api-connections"
	b := newLimitNode(t)
	c := b.newCaller(api.CreateAPIToken{Name: "viewer", Role: api.TokenViewer})
	wantClosed := func(host byte, limit int) {
		before := b.daemon.parts.remote.Refused()
		if _, err := c.holdConnection(host); err == nil || b.daemon.parts.remote.Refused() != before+1 {
			t.Fatalf("connection %d is not closed at the limit: %v", limit+1, err)
		}
	}
	var hangUp func()
	for i := range total {
		if i == perAddress {
			b.awaitKind(key, "")
			wantClosed(1, perAddress)
		}
		var err error
		if hangUp, err = c.holdConnection(byte(1 + i/perAddress)); err != nil {
			t.Fatalf("connection %d: %v", i+1, err)
		}
	}
	const newHost = 100
	wantClosed(newHost, total)
	b.awaitKind(key, "limit-reached")
	hangUp()
	eventually.True(t, "room for another connection", func() bool { return errorOf(c.holdConnection(newHost)) == nil })
}

func TestLimitsOfConsoleUsers(t *testing.T) {
	b, ctx := newLimitNode(t), t.Context()
	password := func(length int) string { return strings.Repeat("密", length) }
	add := func(name string, length int) error {
		return errorOf(b.client.AddWebUser(ctx, api.AddWebUser{Name: name, Role: api.WebAdmin, Password: password(length)}))
	}
	limittest.Min(t, 10, "at least 10", func(n int) error { return add("first", n) })
	limittest.Min(t, 10, "at least 10", func(n int) error { return b.client.SetWebPassword(ctx, "first", password(n)) })
	for _, name := range limittest.Names("stored", records.MaxWebUsers-2, 63) { // without the costly hash
		must(t, b.daemon.db.AddWebUser(ctx, records.WebUser{Name: name, Role: api.WebReadOnly}))
	}
	limittest.Fill(t, 1, "at most 256", func(i int) error { return add(fmt.Sprint("last", i), 10) })
}
