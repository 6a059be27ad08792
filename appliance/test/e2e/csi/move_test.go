package csi

import (
	"os"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// addPools adds volumes, and gives the driver a token for them and for the first.
func (s *testSite) addPools(names ...string) {
	for _, name := range names {
		disk, err := s.lab.Loop("disk-"+name, 320*mib)
		s.must(err)
		s.ok(s.api.AddVolume(s.ctx, api.AddVolume{Device: disk.Path, Name: name, Format: "xfs"}))
	}
	token, err := s.api.CreateAPIToken(s.ctx,
		api.CreateAPIToken{Name: "csi", Role: api.TokenOperator, Volumes: append(names, pool), Replace: true})
	s.must(err)
	s.must(os.WriteFile(s.lab.Path("token"), []byte(token.Secret), 0o600))
}

// TestMovedVolume moves an attached volume twice, and ejects the pool that its ID names.
func TestMovedVolume(t *testing.T) {
	s := newSite(t)
	ctl := func(args ...string) { t.Helper(); s.ok(s.lunard.Ctl(s.ctx, args...)) }
	v := s.volume("pvc-1", "", 8*mib)
	v.parameters = map[string]string{"volume": pool}
	s.must(v.create())
	s.must(v.attach("a"))
	s.must(s.qemuIO(v.published, "write -P 1 0 4M"))
	s.must(v.snapshot())
	s.must(s.qemuIO(v.published, "write -P 2 0 1M"))
	first, path := v.published, strings.TrimPrefix(v.id, pool)

	s.addPools("Second", "Third")
	ctl("image", "move", v.id, "Second", "--kubernetes")
	ctl("volume", "drain", "Second", "--to", "Third")
	s.must(s.qemuIO(first, "read -P 2 0 1M", "read -P 1 1M 3M"))

	// The calls of a driver that knows no moves must not say that the disk is gone, or detached.
	for _, old := range []string{v.id, "Second" + path} {
		_, snapshot, _ := strings.Cut(v.snapshotID, "@")
		for _, err := range []error{
			s.api.DeleteImage(s.ctx, old, true), s.api.DeleteSnapshot(s.ctx, old+"@"+snapshot, true),
			errorOf(s.api.Attachment(s.ctx, old)),
			s.api.DetachImage(s.ctx, old, api.DetachImage{Initiator: first["initiator"]}),
		} {
			apitest.WantRefusal(t, err, api.Refused, "has moved to volume Third")
		}
	}
	apitest.WantRefusal(t, s.api.DeleteForward(s.ctx, v.id, true), api.Busy)
	s.must(v.create()) // a late repeat makes no second image

	// While another image has the handle's name, the handle is good only for a detach.
	ctl("image", "create", v.id, "--size", "1MiB")
	s.must(v.detach("a"))
	for _, err := range []error{v.attach("a"), v.delete(), v.deleteSnapshot()} {
		s.refused(err, codes.FailedPrecondition, "another image has that name")
	}
	s.must(s.api.DeleteImage(s.ctx, v.id, true))
	s.must(v.attach("a"))
	first = v.published

	ctl("volume", "drain", pool)
	ctl("volume", "eject", pool)

	s.refused(v.attach("b"), codes.FailedPrecondition, "is attached to")
	s.must(v.detach("a"))
	if s.qemuIO(first, "read 0 4k") == nil {
		t.Error("the first node still has the disk")
	}
	s.must(v.attach("b"))
	if v.published["target"] != first["target"] || v.published["naa"] != first["naa"] {
		t.Errorf("it was %v, and is %v", first, v.published)
	}
	v.size *= 2
	s.must(v.expand())
	s.must(s.qemuIO(v.published, "read -P 2 0 1M", "write 15M 1M"))
	s.must(v.detach("b"))
	s.checkIDsAreKept(v)

	restored := v.clone("pvc-2")
	restored.parameters = v.parameters
	s.must(restored.create())
	s.must(restored.attach("a"))
	s.must(s.qemuIO(restored.published, "read -P 1 0 4M"))
	s.must(restored.detach("a"))
	s.must(restored.delete())
	s.must(v.delete())
	apitest.WantRefusal(t, s.api.DeleteForward(s.ctx, v.id, false), api.Refused)
	s.must(v.deleteSnapshot())
	s.must(v.delete())
	ctl("volume", "drain", "Third", "--dry-run") // a snapshot that was left would stay
	if images, err := s.api.Images(s.ctx, ""); err != nil || len(images) > 0 {
		t.Errorf("left behind: %v, %v", images, err)
	}
	ctl("image", "move", v.id, "--forget")
	if left, err := s.api.Forwards(s.ctx, ""); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

// checkIDsAreKept expects v and its snapshot, and nothing else, under the IDs that Kubernetes has.
func (s *testSite) checkIDsAreKept(v *testVolume) {
	id := v.snapshotID
	if s.must(v.snapshot()); v.snapshotID != id {
		s.t.Errorf("snapshot %s is now %s", id, v.snapshotID)
	}
	volumes, err := s.ListVolumes(s.ctx, &csi.ListVolumesRequest{})
	if all := volumes.GetEntries(); err != nil || len(all) != 1 || all[0].GetVolume().GetVolumeId() != v.id {
		s.t.Errorf("the volumes: %v, %v", volumes, err)
	}
	for _, r := range []*csi.ListSnapshotsRequest{{}, {SnapshotId: id}, {SourceVolumeId: v.id}} {
		list, err := s.ListSnapshots(s.ctx, r)
		if all := list.GetEntries(); err != nil || len(all) != 1 || all[0].GetSnapshot().GetSnapshotId() != id {
			s.t.Errorf("the snapshots of %v: %v, %v", r, list, err)
		}
	}
}
