package iscsi

import (
	"net/netip"
	"strings"
	"testing"

	"lunar/iscsi/pdu"
)

func TestPortalChooser(t *testing.T) {
	f := newTestServer(t)
	f.server.SetPeers([]Peer{{Address: "192.0.2.1:3260", Group: 2}})
	discover := func(want string) {
		t.Helper()
		if got := strings.Join(f.dial().discover("All")[testTarget], " "); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	f.server.SetPortalChooser(func(called netip.Addr, listed []Peer) []Peer {
		listed[1].Address = called.String() + ":1"
		return listed[1:]
	})
	discover("TargetAddress=127.0.0.1:1,2")
	f.server.SetPortalChooser(nil)
	discover("TargetAddress=" + f.addr + ",1 TargetAddress=192.0.2.1:3260,2")
}

func TestAddressFilter(t *testing.T) {
	f := newTestServer(t)
	f.dial().discover("All")
	if len(f.server.Sessions()) != 1 {
		t.Fatalf("sessions %+v", f.server.Sessions())
	}
	f.server.SetAddressFilter(func(local netip.Addr) bool { return !local.IsLoopback() })
	if err := f.server.await(t.Context(), func() bool { return len(f.server.Sessions()) == 0 }); err != nil {
		t.Fatal(err)
	}
	if status := f.dial().tryLogin(); status != pdu.LoginUnavailable {
		t.Errorf("login at a closed address: %#x", status)
	}
	f.server.SetAddressFilter(nil)
	f.dial().discover("All")
}
