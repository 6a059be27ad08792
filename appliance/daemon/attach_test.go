package daemon

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

const (
	attachedImage = "Volume1/attached.img"
	formerHost    = "iqn.2026-01.test:former"
	presentHost   = "iqn.2026-01.test:present"
)

func newAttachNode(t *testing.T) *testNode {
	b := newTestNode(t)
	b.start()
	b.addImageToAttach()
	return b
}

func (b *testNode) addImageToAttach() {
	b.exportImage(b.disk())
	_, err := b.client.CreateImage(b.t.Context(), api.CreateImage{Image: attachedImage, Size: 1 << 20})
	must(b.t, err)
}

func (b *testNode) attachHost(initiator string, chap *api.AttachmentCHAP) (api.Attachment, error) {
	r := api.AttachImage{AttachedHost: api.AttachedHost{Initiator: initiator}, CHAP: chap}
	return b.client.AttachImage(b.t.Context(), attachedImage, r)
}

// A node that returns ends the sessions of detached hosts also while its reconciler cannot run.
func TestReturningNodeShutsOutDetachedHosts(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	var target string
	for _, host := range []string{formerHost, presentHost} {
		a, err := b.attachHost(host, nil)
		must(t, err)
		target = a.Target
		defer login(t, b.portal(), host, target).conn.Close()
	}
	end, err := b.daemon.parts.changes.Acquire(ctx)
	must(t, err)
	defer end()
	before, err := b.daemon.db.SharedTargets(ctx)
	must(t, err)
	_, err = b.daemon.db.Detach(ctx, target, func(r *records.Target) error { r.RemoveHost(formerHost); return nil })
	must(t, err)
	must(t, b.daemon.parts.targets.ShutOutDetached(ctx))
	eventually.True(t, "only the attached host has a session", func() bool {
		left := b.daemon.front.Sessions()
		return len(left) == 1 && left[0].Initiator == presentHost
	})
	must(t, b.daemon.parts.exports.Apply(ctx, before)) // by a pass that has waited all that time
	if status := loginStatus(t, b.portal(), formerHost, target); status != pdu.LoginForbidden {
		t.Errorf("the former host's login has status %#x", status)
	}
}

// A node that has lost its session learns of a detach by itself, although its reconciler cannot run.
func TestNextSessionShutsOutDetachedHosts(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	b, ctx := newTestNode(t).inCluster(), t.Context()
	_, err := b.start().InitCluster(ctx)
	must(t, err)
	b.addImageToAttach()
	a, err := b.attachHost(formerHost, nil)
	must(t, err)
	_, err = b.attachHost(presentHost, nil)
	must(t, err)
	end, err := b.daemon.parts.changes.Acquire(ctx)
	must(t, err)
	defer end()
	_, err = b.daemon.db.Detach(ctx, a.Target, func(r *records.Target) error { r.RemoveHost(formerHost); return nil })
	must(t, err)
	b.daemon.parts.membership.Current().Session.Renew("for the test")
	eventually.True(t, "only the attached host is admitted", func() bool {
		return loginStatus(t, b.portal(), formerHost, a.Target) == pdu.LoginForbidden &&
			loginStatus(t, b.portal(), presentHost, a.Target) == pdu.LoginSuccess
	})
}

// loginStatus returns the answer to the first request of a login.
func loginStatus(t *testing.T, portal, name, target string) pdu.LoginStatus {
	conn, err := net.Dial("tcp", portal)
	must(t, err)
	defer conn.Close()
	i, h := &initiator{t: t, conn: conn}, new(pdu.Header)
	h.Reset(pdu.OpLoginRequest, 0)
	h.SetImmediate()
	i.send(h, pdu.AppendPair(pdu.AppendPair(nil, "InitiatorName", name), "TargetName", target))
	answer, _ := i.receive()
	return pdu.LoginResponse{Header: &answer}.Status()
}

// A host that is attached during a node's return gets in once the reconciler has run.
func TestReturningNodeAdmitsNewHosts(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	must(t, b.daemon.parts.targets.ShutOutDetached(ctx))
	a, err := b.attachHost(presentHost, nil)
	must(t, err)
	must(t, b.daemon.parts.reconciler.Reconcile(ctx))
	login(t, b.portal(), presentHost, a.Target).conn.Close()
}

// A restored database neither admits the host that an image had at the save, nor tells a later one that it is detached.
func TestRestoredDatabaseHasNoAttachments(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	a, err := b.attachHost(formerHost, nil)
	must(t, err)
	var saved, out bytes.Buffer
	_, err = b.client.SaveCluster(ctx, &saved)
	must(t, err)
	file := filepath.Join(t.TempDir(), "saved")
	must(t, os.WriteFile(file, saved.Bytes(), 0o600))
	b.stop()
	if code := restoreFile(ctx, b.config, &commandOptions{restore: file, force: true}, &out, &out); code != exitOK {
		t.Fatalf("exit %d: %s", code, &out)
	}
	b.start()
	for _, host := range []string{formerHost, presentHost} {
		if status := loginStatus(t, b.portal(), host, a.Target); status != pdu.LoginNotFound {
			t.Errorf("the login of %s has status %#x", host, status)
		}
	}
	login(t, b.portal(), formerHost, iqn).conn.Close()
}

// A detach reaches a node that has restored its targets, but has not opened its portals yet.
func TestDetachOnAStartingNode(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	_, err := b.attachHost(formerHost, nil)
	must(t, err)
	b.stop()
	log := b.daemonLog()
	d := &Daemon{config: b.config, log: log, notify: systemdNotifier{log}, shutdown: operation.NewShutdown()}
	d.stopper = newSelfStopper()
	d.peerHandler = peers.NewHandler(b.config.Node.Name, log)
	defer func() { must(t, d.Close(ctx)) }()
	for _, open := range []func(context.Context) error{
		d.openDatabase, d.openEngine, d.openFront, d.openSockets, d.openMembership,
	} {
		must(t, open(ctx))
	}
	must(t, d.parts.reconciler.Restore(ctx))
	must(t, d.parts.targets.DetachImage(ctx, "Volume1", "attached.img", api.DetachImage{Initiator: formerHost}))
	if targets := d.front.Targets(); len(targets) != 1 || targets[0] != iqn {
		t.Errorf("the node is about to offer %q", targets)
	}
}

func TestAttachmentKeepsItsCHAP(t *testing.T) {
	b := newAttachNode(t)
	const secret, other = "the-first-secret", "the-second-secret"
	for text, bad := range map[string]api.AttachmentCHAP{
		"user name": {Secret: secret},
		"5 bytes":   {User: "a", Secret: "short"},
		"0 bytes":   {User: "a", Secret: secret, MutualUser: "b"},
		"the same":  {User: "a", Secret: secret, MutualUser: "b", MutualSecret: secret},
	} {
		_, err := b.attachHost(formerHost, &bad)
		apitest.WantRefusal(t, err, api.Invalid, text)
	}
	first, second := &api.AttachmentCHAP{User: "a", Secret: secret}, &api.AttachmentCHAP{User: "a", Secret: other}
	for _, chap := range []*api.AttachmentCHAP{first, first, nil} {
		if a, err := b.attachHost(formerHost, chap); err != nil || a.CHAPUser != "a" {
			t.Fatalf("with %+v: %+v, %v", chap, a, err)
		}
	}
	_, err := b.attachHost(presentHost, second)
	apitest.WantRefusal(t, err, api.Refused, "other CHAP credentials")
	must(t, b.client.DetachImage(t.Context(), attachedImage, api.DetachImage{Initiator: formerHost}))
	_, err = b.attachHost(presentHost, second)
	must(t, err)
}
