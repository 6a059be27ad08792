package iscsi

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

// dialFrom connects from another loopback address and sends nothing.
func (f *testServer) dialFrom(addr string) net.Conn {
	f.t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(addr)}}
	c, err := d.DialContext(context.Background(), "tcp", f.addr)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { c.Close() })
	return c
}

// closedWithin reports whether the server has ended the connection, within limit.
func closedWithin(c net.Conn, limit time.Duration) bool {
	_ = c.SetReadDeadline(time.Now().Add(limit))
	_, err := c.Read(make([]byte, 1))
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
}

func TestSourceEvictsItsOldest(t *testing.T) {
	f := newTestServer(t, func(o *Options) { o.MaxPending = 4 })
	other := f.dialFrom("127.0.0.3")
	var crowd []net.Conn
	for range 6 {
		crowd = append(crowd, f.dialFrom("127.0.0.2"))
	}
	for i, c := range crowd[:2] {
		if !closedWithin(c, eventually.Limit) {
			t.Errorf("connection %d is open", i)
		}
	}
	for i, c := range append(crowd[2:], other) {
		if closedWithin(c, 20*time.Millisecond) {
			t.Errorf("connection %d was closed", i)
		}
	}
	if n := f.server.Totals().Refused; n != 2 {
		t.Errorf("%d refused, want 2", n)
	}
}

// A server full of pending logins admits a new connection, and evicts only from the source that has
// the most.
func TestFullServerMakesRoom(t *testing.T) {
	f := newTestServer(t, func(o *Options) { o.MaxConnections, o.MaxPending = 6, 6 })
	first := f.dial()
	first.login()
	lone := f.dialFrom("127.0.0.4")
	var crowd []net.Conn
	for range 4 {
		crowd = append(crowd, f.dialFrom("127.0.0.2"))
	}
	second := f.dial()
	second.isid[5] = 9
	second.login()
	if !closedWithin(crowd[0], eventually.Limit) || closedWithin(crowd[1], 20*time.Millisecond) ||
		closedWithin(lone, 20*time.Millisecond) {
		t.Error("not the oldest of the largest crowd went")
	}
	first.clearAttention()
	second.clearAttention()
}

// Evicted connections stay open until their lane runs, and must not keep a host out meanwhile.
func TestFloodThatOutrunsTheLanesLocksNobodyOut(t *testing.T) {
	f := newTestServer(t, func(o *Options) { o.MaxConnections, o.MaxPending = 6, 6 })
	busyUntil := time.Now().Add(evictionLimit / 2)
	f.server.onReactors(func(*laneReactor) { time.Sleep(time.Until(busyUntil)) })
	for range 6 + maxRefusedConns {
		f.dialFrom("127.0.0.2")
	}
	f.dial().login()
}

// Sessions are never evicted.
func TestSessionsStayWhenTheServerIsFull(t *testing.T) {
	f := newTestServer(t, func(o *Options) { o.MaxConnections, o.MaxPending = 2, 1 })
	var sessions []*rawInitiator
	for i := range 2 {
		c := f.dial()
		c.isid[5] = byte(i)
		c.login()
		sessions = append(sessions, c)
	}
	late := f.dial()
	late.isid[5] = 7
	if s := late.tryLogin(); s != pdu.LoginOutOfResources {
		t.Errorf("status %#x", s)
	}
	for _, c := range sessions {
		c.clearAttention()
	}
}

func TestSourcePrefix(t *testing.T) {
	for a, want := range map[net.Addr]string{
		&net.TCPAddr{IP: net.IPv4(10, 1, 2, 3), Port: 5}:                "10.1.2.3/32",
		&net.TCPAddr{IP: net.ParseIP("2001:db8:1:2:3::4"), Port: 5}:     "2001:db8:1:2::/64",
		&net.TCPAddr{IP: net.ParseIP("fe80::1"), Zone: "eth0", Port: 5}: "fe80::/64",
		&net.UnixAddr{Name: "@x"}:                                       "invalid Prefix",
	} {
		if got := sourcePrefix(a).String(); got != want {
			t.Errorf("%v: %s, want %s", a, got, want)
		}
	}
}
