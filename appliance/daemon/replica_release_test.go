package daemon

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

func (s *pointsSide) release(force bool) roles.Point {
	t, ctx := s.test()
	t.Helper()
	p := s.rig.newPoint()
	must(t, s.PlanRelease(ctx, p, force))
	p, err := s.Release(ctx, p)
	must(t, err)
	return p
}

func (r *pointsRig) mapImage(target, image string) api.LUN {
	r.t.Helper()
	if _, err := r.client.CreateTargetFor(r.t.Context(), target, api.AllInitiators); api.CodeOf(err) != api.Exists {
		must(r.t, err)
	}
	l, err := r.client.Map(r.t.Context(), target, api.Map{Image: image})
	must(r.t, err)
	return l
}

// wantLUNs takes "TARGET:NUMBER=IMAGE" each, with the last part of the target's name.
func (r *pointsRig) wantLUNs(want ...string) {
	r.t.Helper()
	all, err := r.client.Targets(r.t.Context())
	must(r.t, err)
	var got []string
	for _, t := range all {
		name := t.Name[strings.LastIndex(t.Name, ":")+1:]
		for _, l := range t.LUNs {
			got = append(got, fmt.Sprintf("%s:%d=%s", name, l.Number, l.Image))
		}
		if len(t.LUNs) == 0 {
			got = append(got, name)
		}
	}
	if !slices.Equal(got, want) {
		r.t.Fatalf("LUNs %q, want %q", got, want)
	}
}

func TestPointsFailOverAndBack(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	const shared, user = "iqn.2026-01.io.lunar:shared", "u%twelve-letters@"
	near, far := r.near, r.far
	near.Sources = []string{"vms"}
	r.createImages("vms/a", "vms/b", "vms/c", "outside")
	r.mapImage(iqn, "Volume1/vms/a")
	r.mapImage(shared, "Volume1/outside")
	b := r.mapImage(shared, "Volume1/vms/b")
	must(t, r.client.SetCHAP(ctx, iqn, api.SetCHAP{User: "u", Secret: "twelve-letters"}))
	host := api.AttachImage{AttachedHost: api.AttachedHost{Initiator: "iqn.2026-01.io.lunar:host"}}
	attached, err := r.client.AttachImage(ctx, "Volume1/vms/c", host)
	must(t, err)
	for at, mode := range map[string]uint32{"vms": 0o750, "vms/b": 0o4660} {
		must(t, near.io.ChangeFile(ctx, at, 0, protocol.FileChange{GID: new(uint32(7))}))
		must(t, near.io.ChangeFile(ctx, at, 0, protocol.FileChange{Mode: &mode}))
	}
	near.write("vms/b", 0, pointMiB)
	_, err = near.io.Snapshot(ctx, "mine", []string{"vms/b"})
	must(t, err)
	first := near.take()
	near.transferTo(far, first, nil).complete()
	apitest.WantRefusal(t, far.CheckPromote(ctx, first), api.Exists, "its own target "+shared)
	const mark = "user.lunar.replica" // as if another replica had brought them
	for _, at := range []string{"outside", "vms/a", "vms/b"} {
		must(t, near.io.ChangeAttribute(ctx, at, 0, protocol.AttributeChange{Name: mark, Value: []byte("1 2 3 4")}))
	}
	apitest.WantRefusal(t, far.CheckPromote(ctx, first), api.Exists, "identity")
	for _, s := range []*pointsSide{near, far} {
		s.with(protocol.ReplicaFolder+rigReplica+"/points/"+first.Stored, func(im *volume.Image) error {
			data := make([]byte, im.Size())
			_, err := im.ReadAt(data, 0)
			if bytes.Contains(data, []byte("twelve-letters")) {
				t.Errorf("volume %s has a secret in the clear", s.volume)
			}
			return err
		})
	}

	must(t, qemuIO(t, r.portal(), user, "write -P 7 0 64k"))
	login(t, r.portal(), host.Initiator, attached.Target)
	apitest.WantRefusal(t, near.PlanRelease(ctx, r.newPoint(), false), api.Refused, "is logged in", "--force")
	want := near.contents("vms")
	final := near.release(true)
	wantContents(t, near.contents("vms"), nil)
	r.wantLUNs("shared:0=Volume1/outside")
	near.wantList(map[string]roles.Condition{first.Stored: roles.Whole, final.Stored: roles.Whole})
	near.transferTo(far, final, &first).complete()

	for _, at := range []string{"dr/vms", "dr/vms/c"} {
		far.create(at, 512)
		apitest.WantRefusal(t, far.Promote(ctx, final, "00000002"), api.Exists, "does not overwrite")
		must(t, far.io.Delete(ctx, at))
		wantContents(t, far.contents(""), nil)
	}
	must(t, far.io.RemoveFile(ctx, "dr/vms", 0))
	must(t, far.Promote(ctx, final, "00000002"))
	wantContents(t, far.contents("dr/vms"), want)
	r.wantLUNs("shared:0=Volume1/outside", "shared:1=Far/dr/vms/b", "test:0=Far/dr/vms/a")
	must(t, qemuIO(t, r.portal(), user, "read -P 7 0 64k", "write -P 8 64k 64k"))
	again, err := r.client.AttachImage(ctx, "Far/dr/vms/c", host)
	if must(t, err); again.NAA != attached.NAA || r.mapImage(shared, "Far/dr/vms/b").NAA != b.NAA {
		t.Error("hosts find other disks")
	}
	for at, mode := range map[string]uint32{"dr/vms": 0o750, "dr/vms/b": 0o660} {
		if f, err := far.io.File(ctx, at); err != nil || f.Mode&0o7777 != mode || f.GID != 7 {
			t.Errorf("%+v, %v", f, err)
		}
	}

	// A promotion that was cut off keeps what hosts have written since.
	must(t, far.io.Delete(ctx, protocol.ReplicaFolder+rigReplica+"/promoted/00000002"))
	want = far.contents("dr/vms")
	apitest.WantRefusal(t, far.Promote(ctx, final, "00000003"), api.Exists, "does not overwrite")
	must(t, far.Promote(ctx, final, "00000002"))
	wantContents(t, far.contents("dr/vms"), want)

	must(t, r.client.DetachImage(ctx, "Far/dr/vms/c", api.DetachImage{Initiator: api.AllInitiators}))
	must(t, far.io.Rename(ctx, "dr/vms/c", "dr/vms/renamed"))
	want = far.contents("dr/vms")
	back := far.release(true)
	must(t, far.Promote(ctx, final, "00000002")) // a late call
	wantContents(t, far.contents(""), nil)
	if sent := far.transferTo(near, back, &final).complete(); sent != 64*pointKiB {
		t.Errorf("the way back took %d bytes", sent)
	}
	must(t, near.io.ChangeAttribute(ctx, "outside", 0, protocol.AttributeChange{Name: mark, Remove: true}))
	_, err = r.daemon.db.SwapReservations(ctx, b.NAA, 0, []byte("of that time"))
	must(t, err)
	must(t, near.Promote(ctx, back, "00000004"))
	if _, err := r.daemon.db.SwapReservations(ctx, b.NAA, 0, nil); err != nil {
		t.Errorf("old reservations are kept: %v", err)
	}
	wantContents(t, near.contents("vms"), want)
	r.wantLUNs("shared:0=Volume1/outside", "shared:1=Volume1/vms/b", "test:0=Volume1/vms/a")
	must(t, r.client.UnmapLUN(ctx, shared, 1, true))
	must(t, near.io.Revert(ctx, "mine", "vms/b"))
}

// breakOffRelease ends a release that waits for an open image, once it has moved another.
func (s *pointsSide) breakOffRelease(p roles.Point, moved string) {
	t, ctx := s.test()
	t.Helper()
	releasing, cancel := context.WithCancel(ctx)
	failure := make(chan error, 1)
	go func() { _, err := s.Release(releasing, p); failure <- err }()
	eventually.True(t, "an image is moved", func() bool { _, err := s.io.Stat(ctx, moved); return err != nil })
	if cancel(); <-failure == nil {
		t.Fatal("an open image was released")
	}
}

// stickRelease begins a release that has moved the image a, and waits for b, which it returns open.
func stickRelease(t *testing.T) (r *pointsRig, p roles.Point, open *volume.Image) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.createImages("a", "b", "gone", "renamed")
	r.near.write("a", 0, 4096)
	open, err := r.near.io.OpenImage(ctx, "b")
	must(t, err)
	p = r.newPoint()
	apitest.WantRefusal(t, r.near.PlanRelease(ctx, p, true), api.Busy, "Volume1/b open")
	r.mapImage(iqn, "Volume1/b")
	must(t, r.near.PlanRelease(ctx, p, false))
	r.near.wantList(map[string]roles.Condition{p.Stored: roles.Partial})
	must(t, r.near.io.Delete(ctx, "gone"))
	must(t, r.near.io.Rename(ctx, "renamed", "z"))

	r.near.breakOffRelease(p, "a")
	r.near.wantList(map[string]roles.Condition{p.Stored: roles.Moving})
	apitest.WantRefusal(t, r.near.Drop(ctx, p.Stored), api.Refused, "not in any intact point")
	return r, p, open
}

func TestReleaseWaitsForLastWrite(t *testing.T) {
	r, p, open := stickRelease(t)
	ctx := t.Context()
	if label, ok, err := r.near.Label(ctx, p.Stored); err != nil || !ok || label.Name() != p.Name() {
		t.Errorf("%+v, %v, %v", label, ok, err)
	}
	r.near.write("b", 0, 4096)
	last := r.near.contents("")["b"]
	must(t, open.Close(ctx))
	r.createImages("a") // a stranger
	p, err := r.near.Release(ctx, p)
	if must(t, err); p.Images != 3 {
		t.Errorf("%+v", p)
	}
	wantContents(t, r.near.contents(""), map[string][]byte{"a": make([]byte, pointMiB)})
	must(t, r.near.io.Delete(ctx, "a"))
	must(t, r.near.Promote(ctx, p, "00000002"))
	if got := r.near.contents(""); !bytes.Equal(got["b"], last) || len(got["renamed"]) != pointMiB {
		t.Error("the point lacks the last write, or an image")
	}
	_, err = r.near.Release(ctx, p) // late calls touch nothing
	must(t, err)
	dropped := r.newPoint()
	must(t, r.near.PlanRelease(ctx, dropped, false))
	must(t, r.near.Drop(ctx, dropped.Stored))
	_, err = r.near.Release(ctx, dropped)
	apitest.WantRefusal(t, err, api.NotFound)
	r.wantLUNs("test:0=Volume1/b")
}

func TestRemovedReplicaGivesImagesBack(t *testing.T) {
	r, _, open := stickRelease(t)
	must(t, open.Close(t.Context()))
	must(t, r.near.Remove(t.Context()))
	if got := r.near.contents(""); len(got) != 3 || bytes.Equal(got["a"], make([]byte, pointMiB)) {
		t.Errorf("%d images, or a has lost its data", len(got))
	}
	r.wantLUNs("test:0=Volume1/b")
}

// The record that knew the replica's folder is gone, as after an eject.
func TestLeftoverGivesImagesBackToTheirFolder(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.far.create("dr/a", pointMiB)
	r.far.create("dr/b", pointMiB)
	r.far.write("dr/a", 0, 4096)
	r.mapImage(iqn, "Far/dr/a")
	r.mapImage(iqn, "Far/dr/b")
	want, p := r.far.contents(""), r.newPoint()
	must(t, r.far.PlanRelease(ctx, p, false))
	open, err := r.far.io.OpenImage(ctx, "dr/b")
	must(t, err)
	r.far.breakOffRelease(p, "dr/a")
	must(t, open.Close(ctx))
	r.far.open("")
	must(t, r.far.Remove(ctx))
	wantContents(t, r.far.contents(""), want)
	r.wantLUNs("test:0=Far/dr/a", "test:1=Far/dr/b")
}

// A crash has come between the manifest and the removal of the moved images, and then a snapshot is deleted.
func TestReleasedImagesOutliveBrokenPoint(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.createImages("a")
	r.near.write("a", 0, 4096)
	want, p := r.near.contents(""), r.newPoint()
	must(t, r.near.PlanRelease(ctx, p, false))
	plan := protocol.ReplicaFolder + rigReplica + "/plans/" + p.Stored
	must(t, r.near.io.Clone(ctx, plan, "plan"))
	_, err := r.near.Release(ctx, p)
	must(t, err)
	all, err := r.near.io.SnapshotEntries(ctx)
	must(t, err)
	must(t, r.near.io.Rename(ctx, "plan", plan))
	must(t, r.near.io.CloneSnapshot(ctx, all[0].Name, all[0].Path, all[0].Path))
	must(t, r.near.io.DeleteSnapshot(ctx, all[0].Name, ""))
	apitest.WantRefusal(t, r.near.Drop(ctx, p.Stored), api.Refused, "not in any intact point")
	must(t, r.near.Remove(ctx))
	wantContents(t, r.near.contents(""), want)
}

// The other site must not open a target that this site has restored without its secret.
func TestPointGivesNoSecretToOtherDisks(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.near.Sources = []string{"a"}
	r.createImages("own", "a")
	r.mapImage(iqn, "Volume1/own")
	r.mapImage(iqn, "Volume1/a")
	must(t, r.client.SetCHAP(ctx, iqn, api.SetCHAP{User: "u", Secret: "twelve-letters"}))
	p := r.near.release(false)
	_, err := r.daemon.db.UpdateTarget(ctx, iqn, func(t *records.Target) error { t.CHAP.Sealed = nil; return nil })
	must(t, err)
	must(t, r.near.Promote(ctx, p, "00000002"))
	if got, err := r.daemon.db.Target(ctx, iqn); err != nil || len(got.LUNs) != 2 || !got.CHAP.LacksSecret() {
		t.Errorf("%+v, %v", got, err)
	}
}
