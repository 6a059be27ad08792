package iscsi

import (
	"net"
	"net/netip"
	"testing"
)

func TestOnOneMachine(t *testing.T) {
	address := func(s string) net.Addr { return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(s)) }
	for _, c := range []struct {
		remote, local string
		want          bool
	}{
		{"192.0.2.1:40000", "192.0.2.1:3260", true},
		{"[::ffff:192.0.2.1]:40000", "192.0.2.1:3260", true},
		{"127.0.0.1:40000", "127.0.1.1:3260", true},
		{"[2001:db8::1]:40000", "[2001:db8::1]:3260", true},
		{"192.0.2.2:40000", "192.0.2.1:3260", false},
		{"[2001:db8::2]:40000", "[2001:db8::1]:3260", false},
	} {
		if onOneMachine(address(c.remote), address(c.local)) != c.want {
			t.Errorf("%+v", c)
		}
	}
	if onOneMachine(&net.UnixAddr{}, &net.UnixAddr{}) {
		t.Error("a socket of another family may come from a proxy")
	}
}
