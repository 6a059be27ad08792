package daemon

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

func initiatorOf(host string) string { return "iqn.2026-01.test:" + host }

func hostRequest(name string) api.CreateHost {
	return api.CreateHost{Name: name, Initiators: []string{initiatorOf(name)}}
}

// mapToGroup gives an image to the group pve of the hosts a and b, and returns the target. Host c is in no group.
func (b *testNode) mapToGroup(image string) string {
	ctx := b.t.Context()
	must(b.t, b.client.CreateHost(ctx, hostRequest("c")))
	group := api.CreateHostGroup{Name: "PVE", NewHosts: []api.CreateHost{hostRequest("a"), hostRequest("b")}}
	must(b.t, b.client.CreateHostGroup(ctx, group))
	d, err := b.client.MapToHostGroup(ctx, "pve", api.Map{Image: image})
	must(b.t, err)
	return d.Target
}

// wantAdmitted checks by logins which of the initiators a to d pass the target's allow list.
func (b *testNode) wantAdmitted(target, want string) {
	b.t.Helper()
	var got []string
	for _, host := range []string{"a", "b", "c", "d"} {
		if loginStatus(b.t, b.portal(), initiatorOf(host), target) == pdu.LoginSuccess {
			got = append(got, host)
		}
	}
	if strings.Join(got, " ") != want {
		b.t.Errorf("%s admits %q, want %q", target, got, want)
	}
}

func TestHostGroupAccess(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	c := b.client
	target := b.mapToGroup(attachedImage)
	if again := b.mapToGroup(attachedImage); again != target {
		t.Errorf("repeated commands made the target %s", again)
	}
	b.wantAdmitted(target, "a b")
	own, err := c.MapToHost(ctx, "a", api.Map{Image: attachedImage})
	must(t, err)
	must(t, c.ChangeHost(ctx, "a", api.ChangeMembers{Add: []string{"InitiatorName=" + initiatorOf("D")}}))
	b.wantAdmitted(own.Target, "a d")
	b.wantAdmitted(iqn, "a b c d")

	for _, err := range []error{
		c.Allow(ctx, target, api.AllInitiators), c.Allow(ctx, target, initiatorOf("c")),
		c.Disallow(ctx, target, initiatorOf("a")), c.SetCHAP(ctx, target, api.SetCHAP{Remove: true}),
		c.DeleteTarget(ctx, target, true),
	} {
		apitest.WantRefusal(t, err, api.Refused, "managed by host-group pve")
	}
	_, err = c.CreateTarget(ctx, target+"x")
	apitest.WantRefusal(t, err, api.Invalid, "reserved")
	apitest.WantRefusal(t, c.DeleteHost(ctx, "b"), api.Refused, "belongs to host-group pve")
	apitest.WantRefusal(t, c.DeleteHostGroup(ctx, "pve"), api.Refused, "1 disk")
	apitest.WantRefusal(t, c.CreateHost(ctx, hostRequest("<b>x</b>")), api.Invalid, "not a valid host name")
	err = c.CreateHostGroup(ctx, api.CreateHostGroup{Name: "g", NewHosts: []api.CreateHost{hostRequest("e"), hostRequest("D")}})
	apitest.WantRefusal(t, err, api.Exists, "already belongs to host a")
	b.wantAdmitted(target, "a b d")

	defer login(t, b.portal(), initiatorOf("a"), target).conn.Close()
	defer login(t, b.portal(), initiatorOf("d"), target).conn.Close()
	eventually.True(t, "both are logged in", func() bool { return len(b.daemon.front.Sessions()) == 2 })
	all, err := c.Hosts(ctx)
	must(t, err)
	if len(all.Hosts) != 3 || all.Hosts[0].Sessions != 2 || len(all.Groups) != 1 || len(all.Groups[0].Disks) != 1 {
		t.Errorf("%+v", all)
	}
	must(t, c.ChangeHostGroup(ctx, "pve", api.ChangeMembers{Remove: []string{"a", "b"}, Force: true}))
	b.wantAdmitted(target, "")
	must(t, c.Unmap(ctx, target, 0))
	must(t, c.DeleteHostGroup(ctx, "pve"))
	must(t, c.DeleteHost(ctx, "b"))
	if status := loginStatus(t, b.portal(), initiatorOf("a"), target); status != pdu.LoginNotFound {
		t.Errorf("the deleted group's target answers %#x", status)
	}
}

func TestMappingKeepsReleasedNumbersAndManualRules(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	target := b.mapToGroup(attachedImage)
	stored, err := b.daemon.db.UpdateTarget(ctx, target, func(r *records.Target) error {
		r.RemoveHost(initiatorOf("b"))
		return nil
	})
	must(t, err)
	_, err = b.client.MapToHostGroup(ctx, "pve", api.Map{Image: attachedImage})
	apitest.WantRefusal(t, err, api.Busy, "differ from those of host-group pve")

	release := func([]records.Target) (records.Target, error) {
		emptied := stored
		emptied.LUNs = nil
		return emptied, nil
	}
	must(t, b.daemon.db.MergeTarget(ctx, target, stored.LUNs[0].VolumeID, release))
	_, err = b.client.MapToHostGroup(ctx, "pve", api.Map{Image: attachedImage})
	apitest.WantRefusal(t, err, api.Busy, "differ from those of host-group pve")
	must(t, b.client.ChangeHostGroup(ctx, "pve", api.ChangeMembers{Remove: []string{"b"}}))
	b.createImages("later.img")
	disk, err := b.client.MapToHostGroup(ctx, "pve", api.Map{Image: "Volume1/later.img"})
	if err != nil || disk.LUN.Number != 1 {
		t.Errorf("after the release of LUN 0: %+v, %v", disk, err)
	}
}

func TestReturningNodeShutsOutRemovedHosts(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	target := b.mapToGroup(attachedImage)
	end, err := b.daemon.parts.changes.Acquire(ctx) // the reconciler cannot run
	must(t, err)
	defer end()
	_, err = b.daemon.db.ChangeHosts(ctx, func(x *records.HostChange) error {
		x.OwnerOf(target).Members = []string{"b"}
		return x.WriteTarget(x.OwnerOf(target), false)
	})
	must(t, err)
	must(t, b.daemon.parts.targets.ShutOutDetached(ctx))
	b.wantAdmitted(target, "b")
}

func TestHostGroupInCluster(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	defer c.stop()
	ctx, n1, n3 := t.Context(), c.all[0], c.all[2]
	c.exportImage(t)
	c.awaitServed(t)
	_, err := n1.client.CreateImage(ctx, api.CreateImage{Image: attachedImage, Size: 1 << 20})
	must(t, err)
	target := n1.mapToGroup(attachedImage)
	for _, host := range []string{"a", "b"} {
		s := login(t, n3.portal(), initiatorOf(host), target)
		defer s.conn.Close()
		s.command(make([]byte, 16), nil, 0)
	}
	removal := api.ChangeMembers{Remove: []string{"a"}}
	apitest.WantRefusal(t, n1.client.ChangeHostGroup(ctx, "pve", removal), api.Refused, "on node n3")
	removal.Force = true
	must(t, n1.client.ChangeHostGroup(ctx, "pve", removal))
	if left := n3.daemon.front.Sessions(); len(left) != 1 || left[0].Initiator != initiatorOf("b") {
		t.Errorf("sessions after the removal: %+v", left)
	}

	var running sync.WaitGroup
	claims := make([]error, 3)
	additions := make([]error, 3)
	for i, host := range []string{"a", "b", "c"} {
		running.Go(func() {
			client := c.all[i].client
			claims[i] = client.ChangeHost(ctx, host, api.ChangeMembers{Add: []string{initiatorOf("d")}})
			additions[i] = client.ChangeHostGroup(ctx, "pve", api.ChangeMembers{Add: []string{host}})
		})
	}
	running.Wait()
	must(t, errors.Join(additions...))
	if won := slices.DeleteFunc(claims, func(err error) bool { return api.CodeOf(err) == api.Exists }); len(won) != 1 {
		t.Errorf("claims of one initiator that were not refused: %v", won)
	}
	for _, b := range c.all {
		b.wantAdmitted(target, "a b c d")
	}
}

func newSavedGroup(t *testing.T) (s *savedVolume, target string) {
	s = newSavedVolume(t, func(b *testNode) { target = b.mapToGroup("Volume1/b.img") })
	must(t, s.client.UnmapLUN(t.Context(), iqn, 0, true))
	must(t, s.client.UnmapLUN(t.Context(), target, 0, true))
	return s, target
}

func TestRestoreFollowsTheCurrentHostGroup(t *testing.T) {
	for _, targetLost := range []bool{false, true} {
		t.Run(fmt.Sprint("target lost ", targetLost), func(t *testing.T) {
			s, target := newSavedGroup(t)
			ctx := t.Context()
			must(t, s.client.ChangeHostGroup(ctx, "pve", api.ChangeMembers{Add: []string{"c"}, Remove: []string{"a"}}))
			if targetLost { // as through a node of release 0.7
				must(t, s.daemon.db.DeleteTarget(ctx, target))
			}
			restored, err := s.client.RestoreVolume(ctx, s.restore)
			must(t, err)
			if !strings.Contains(fmt.Sprint(restored.Warnings), "also admits "+initiatorOf("c")) {
				t.Errorf("warnings: %q", restored.Warnings)
			}
			s.wantAdmitted(target, "b c")
			apitest.WantRefusal(t, s.client.DeleteHostGroup(ctx, "pve"), api.Refused, "1 disk")
		})
	}
}

func TestHostGroupAdoptsARestoredTarget(t *testing.T) {
	s, target := newSavedGroup(t)
	ctx := t.Context()
	must(t, s.client.DeleteHostGroup(ctx, "pve"))
	_, err := s.client.RestoreVolume(ctx, s.restore)
	must(t, err)
	s.wantAdmitted(target, "a b")
	session := login(t, s.portal(), initiatorOf("a"), target)
	defer session.conn.Close()
	session.command(make([]byte, 16), nil, 0)
	apitest.WantRefusal(t, s.client.Disallow(ctx, target, initiatorOf("a")), api.Refused, "is logged in")
	_, err = s.daemon.db.UpdateTarget(ctx, target, func(r *records.Target) error {
		r.CHAP = &records.CHAP{User: "kept"}
		return nil
	})
	must(t, err)
	err = s.client.CreateHostGroup(ctx, api.CreateHostGroup{Name: "pve", Hosts: []string{"a", "b"}, Adopt: target})
	apitest.WantRefusal(t, err, api.Refused, "without its CHAP secret")
	must(t, s.client.SetCHAP(ctx, target, api.SetCHAP{User: "kept", Secret: "twelve-letters", Force: true}))
	group := api.CreateHostGroup{Name: "pve", Hosts: []string{"a", "c"}, Adopt: target}
	apitest.WantRefusal(t, s.client.CreateHostGroup(ctx, group), api.Refused, "test:b would lose access")
	group.Hosts = append(group.Hosts, "b")
	must(t, s.client.CreateHostGroup(ctx, group))
	all, err := s.client.Hosts(ctx)
	must(t, err)
	if d := all.Groups[0].Disks; len(d) != 1 || d[0].Image != "New/b.img" || d[0].CHAPUser != "kept" {
		t.Errorf("disks: %+v", d)
	}
	must(t, s.client.SetHostGroupCHAP(ctx, "pve", api.SetCHAP{Remove: true}))
	s.wantAdmitted(target, "a b c")
	err = s.client.CreateHostGroup(ctx, api.CreateHostGroup{Name: "second", Adopt: target})
	apitest.WantRefusal(t, err, api.Exists, "managed by host-group pve")
}

func TestHistoryNamesHosts(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	must(t, qemuIO(t, b.portal(), "", "write 0 4k"))
	b.restart() // stores the counters
	h, err := b.client.IOHistory(ctx, api.IOHistoryQuery{Kind: api.HistoryHost})
	if err != nil || len(h.Objects) != 1 {
		t.Fatalf("%+v, %v", h, err)
	}
	must(t, b.client.CreateHost(ctx, api.CreateHost{Name: "kvm1", Initiators: []string{h.Objects[0].Name}}))
	h, err = b.client.IOHistory(ctx, api.IOHistoryQuery{Kind: api.HistoryHost, Name: "KVM1"})
	if err != nil || len(h.Objects) != 1 || h.Objects[0].Host != "kvm1" {
		t.Errorf("%+v, %v", h, err)
	}
}
