package iscsi

import (
	"net/netip"
	"testing"

	"lunar/iscsi/pdu"
)

func TestBoundInitiator(t *testing.T) {
	const name = "iqn.2008-11.org.linux-kvm"
	p := Policy{Initiators: []string{}, Bound: []BoundInitiator{
		{name, netip.MustParseAddr("192.0.2.1")}, {name, netip.MustParseAddr("fe80::1")},
	}}
	for remote, want := range map[string]bool{
		"192.0.2.1:5": true, "[::ffff:192.0.2.1]:5": true, "[fe80::1%eth0]:5": true, "192.0.2.11:5": false, "": false,
	} {
		if p.AllowsFrom(name, remote) != want || p.AllowsFrom(name+":other", remote) {
			t.Errorf("from %q: want %t for the bound name only", remote, want)
		}
	}
}

// An initiator that loses its access can neither keep a session nor finish a login.
func TestDropForbidden(t *testing.T) {
	f := newTestServer(t)
	kept, dropped, late := f.readyInitiator(), f.dial(), f.dial()
	dropped.name, late.name = "iqn.2025-01.test:dropped", "iqn.2025-01.test:late"
	dropped.login()
	late.loginPDU(pdu.LoginFlags(true, false, pdu.StageSecurity, pdu.StageOperational),
		text("InitiatorName", late.name, "TargetName", testTarget, "AuthMethod", "None"))
	if err := f.server.SetAccess(testTarget, &Policy{Initiators: []string{kept.name}}); err != nil {
		t.Fatal(err)
	}
	if err := f.server.DropForbidden(t.Context(), testTarget); err != nil {
		t.Fatal(err)
	}
	last := late.loginPDU(pdu.LoginFlags(true, false, pdu.StageOperational, pdu.StageFull), nil)
	if s, all := last.loginStatus(), f.server.Sessions(); s != pdu.LoginForbidden || len(all) != 1 {
		t.Fatalf("the late login has status %#x; sessions: %v", s, all)
	}
	dropped.expectClosed()
	kept.read(0, 1)
}

// Only a target that is known to be gone is answered as removed.
func TestMarkRemoved(t *testing.T) {
	f := newTestServer(t)
	expect := func(want pdu.LoginStatus) {
		t.Helper()
		i := f.dial()
		answer := i.loginPDU(pdu.LoginFlags(false, false, pdu.StageSecurity, pdu.StageSecurity),
			text("InitiatorName", i.name, "TargetName", testTarget, "AuthMethod", "None"))
		if got := answer.loginStatus(); got != want {
			t.Fatalf("status %#x, want %#x", got, want)
		}
	}
	export := *f.server.export(testTarget)
	f.server.MarkRemoved(testTarget)
	expect(pdu.LoginSuccess)
	for _, want := range []pdu.LoginStatus{pdu.LoginTargetRemoved, pdu.LoginNotFound} {
		if err := f.server.RemoveTarget(t.Context(), testTarget); err != nil {
			t.Fatal(err)
		}
		expect(want)
		if err := f.server.AddTarget(export); err != nil {
			t.Fatal(err)
		}
	}
}
