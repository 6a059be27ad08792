package daemon

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// replicatedPattern replicates a disk whose first 64 KiB are 0xa7.
func replicatedPattern(t *testing.T) (near, far *testNode) {
	near, far = newSites(t)
	must(t, qemuIO(t, near.portal(), "", "write -P 0xa7 0 64k", "write -P 1 1M 4M"))
	near.createReplica(pausedReplica())
	near.runReplica()
	return near, far
}

// corruptDisk stops the node, and zeroes a sector of the first block that matches. It returns the device.
func (b *testNode) corruptDisk(matches func(block []byte) bool) string {
	t := b.t
	t.Helper()
	device := b.daemon.parts.volumes.All()[0].Record().Device
	b.stop()
	f, err := os.OpenFile(device, os.O_RDWR|os.O_EXCL|os.O_SYNC, 0) // O_EXCL fails while the device is mounted
	must(t, err)
	defer f.Close()
	must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	chunk := make([]byte, 1<<20)
	for off := int64(0); ; off += int64(len(chunk)) {
		_, err := f.ReadAt(chunk, off)
		must(t, err)
		for at := 0; at < len(chunk); at += 4096 {
			if matches(chunk[at:][:4096]) {
				_, err := f.WriteAt(make([]byte, 512), off+int64(at))
				must(t, err)
				return device
			}
		}
	}
}

func (b *testNode) changeReplica(change api.ChangeReplica) error {
	_, err := b.client.ChangeReplica(b.t.Context(), "vm", change)
	return err
}

// wantPattern fails over to a point, and reads the pattern.
func (b *testNode) wantPattern(point string) {
	b.t.Helper()
	order := api.FailoverReplica{Unplanned: true, Point: point, NewIdentity: true}
	_, err := b.client.FailoverReplica(b.t.Context(), "vm", order)
	must(b.t, err)
	must(b.t, qemuIO(b.t, b.portal(), "", "read -P 0xa7 0 64k", "read -P 1 1M 4M"))
}

func (b *testNode) pinnedPoint(reason api.PinReason) string {
	b.t.Helper()
	r, err := b.client.Replica(b.t.Context(), "vm")
	for _, p := range r.Points {
		if len(p.Pins) > 0 && p.Pins[0].Reason == reason {
			return p.Name
		}
	}
	b.t.Fatalf("no point is pinned as %s: %+v, %v", reason, r.Points, err)
	return ""
}

func TestRecoveryFromACorruptSector(t *testing.T) {
	for _, where := range []string{"standby", "primary"} {
		t.Run(where, func(t *testing.T) {
			near, far := replicatedPattern(t)
			must(t, far.changeReplica(api.ChangeReplica{Keep: new("1")}))
			victim := map[string]*testNode{"standby": far, "primary": near}[where]
			victim.corruptDisk(func(block []byte) bool { return bytes.Count(block, []byte{0xa7}) == len(block) })
			victim.start()
			near.awaitSite("far", 1)
			for _, differed := range []int{1, 0} {
				v, err := near.client.VerifyReplica(t.Context(), "vm")
				if err != nil || v.Differed != differed || v.Failed > 0 || v.Bytes != 4<<20+64<<10 {
					t.Fatalf("the verification: %+v, %v", v, err)
				}
				near.awaitProblem("replica-corrupt", differed > 0)
			}
			far.awaitProblem("replica-mismatch", true)
			far.wantPattern(map[string]string{"primary": far.pinnedPoint(api.PinMismatch)}[where])
		})
	}
}

func TestRecoveryFromDeletedImages(t *testing.T) {
	near, far := replicatedPattern(t)
	ctx := t.Context()
	near.createImages("other.img")
	_, err := near.client.Map(ctx, iqn, api.Map{Image: "Volume1/other.img"})
	must(t, err)
	near.awaitProblem("replica-uncovered", true)
	must(t, near.client.DeleteTarget(ctx, iqn, true))
	must(t, near.client.DeleteImage(ctx, "Volume1/vm/disk.img", true))
	near.runReplica()
	far.awaitProblem("replica-lost", true)
	last := far.pinnedPoint(api.PinLost)
	_, err = far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	apitest.WantRefusal(t, err, api.Refused, "has no images", last)
	far.wantPattern(last)
	must(t, far.client.UnpinReplicaPoint(ctx, "vm", last))
	far.awaitProblem("replica-lost", false)
}

func TestRecoveryAdoptsAroundADamagedManifest(t *testing.T) {
	near, far := replicatedPattern(t)
	near.runReplica()
	all := far.replicaRecord().Points
	near.stop()
	device := far.corruptDisk(func(block []byte) bool {
		return bytes.Contains(block, []byte(`"stored":"`+all[1].Stored))
	})
	far.config.StateDir = t.TempDir()
	t.Cleanup(far.stop)
	far.start()
	_, err := far.client.AddVolume(t.Context(), api.AddVolume{Device: device, Name: "Volume1", TakeOver: true})
	must(t, err)
	r, err := far.client.Replica(t.Context(), "vm")
	if err != nil || r.Newest != all[0].Name() || !strings.Contains(strings.Join(r.Warnings, " "), "damaged manifests") {
		t.Fatalf("the adopted replica: %+v, %v", r, err)
	}
	far.wantPattern("")
}

func TestRecoveryFollowsToOtherVolumes(t *testing.T) {
	near, far := replicatedPattern(t)
	ctx, first := t.Context(), far.replicaRecord().Points[0].Name()
	must(t, qemuIO(t, near.portal(), "", "write -P 2 0 4k"))
	near.runReplica()
	near.addSecondVolume()
	far.addSecondVolume()

	follow := api.ChangeReplica{Sources: []string{"Volume2/vm"}}
	apitest.WantRefusal(t, near.changeReplica(follow), api.Invalid, "still has images")
	_, err := near.client.MoveImage(ctx, api.MoveImage{
		Image: "Volume1/vm/disk.img", To: "Volume2/vm/disk.img", MoveOptions: api.MoveOptions{Force: true},
	})
	must(t, err)
	near.awaitStatus("the end of the move", func(s *api.Status) bool { return len(s.JobsUnder) == 0 })
	near.runReplica() // without the image
	must(t, near.changeReplica(follow))

	follow.Sources = []string{"Volume2"}
	apitest.WantRefusal(t, far.changeReplica(follow), api.Refused, "replica pause")
	far.pauseReplica(true)
	apitest.WantRefusal(t, far.changeReplica(follow), api.Forbidden)
	_, err = far.client.ChangeSite(ctx, "near", api.ChangeSite{Allow: &[]string{"Volume2/dr"}})
	must(t, err)
	must(t, far.changeReplica(follow))
	must(t, far.client.EjectVolume(ctx, "Volume1"))
	far.pauseReplica(false)
	if p := near.runReplica(); p.Images != 1 || p.Sent > 0 {
		t.Errorf("the point after both moves: %+v", p)
	}
	if v, err := near.client.VerifyReplica(ctx, "vm"); err != nil || len(v.Findings) > 0 {
		t.Errorf("the verification: %+v, %v", v, err)
	}
	far.wantPattern(first)
}
