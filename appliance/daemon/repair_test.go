package daemon

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// damage corrupts the metadata of an unmounted XFS.
func damage(t *testing.T, device string, commands ...string) {
	t.Helper()
	args := []string{"-x"}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	if out, err := exec.Command("xfs_db", append(args, device)...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// repairFixture is a standalone node with a volume.
type repairFixture struct {
	*testNode
	device string
	ctx    context.Context //nolint:containedctx // of the test, whose helpers all need it
}

func newRepairFixture(t *testing.T, fs string) *repairFixture {
	t.Helper()
	return newRepairFixtureOfSize(t, fs, 400<<20)
}

func newRepairFixtureOfSize(t *testing.T, fs string, size int64) *repairFixture {
	t.Helper()
	device := loopdev.Scratch(t, size, loopdev.Options{}).Path
	b := newTestNode(t)
	b.start()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	_, err := b.client.AddVolume(ctx, api.AddVolume{Device: device, Format: fs})
	must(t, err)
	return &repairFixture{b, device, ctx}
}

func (r *repairFixture) repair(what api.Repair) (api.RepairResult, error) {
	r.t.Helper()
	var steps []string
	out, err := r.client.RepairVolume(r.ctx, "Volume1", what, func(s api.RepairStep) { steps = append(steps, s.Phase+": "+s.Text) })
	r.t.Logf("%+v, %v\n%s", out, err, strings.Join(steps, "\n"))
	return out, err
}

// createThick creates a fully allocated image.
func (r *repairFixture) createThick() {
	r.t.Helper()
	_, err := r.client.CreateImage(r.ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 4 << 20, Thick: true})
	must(r.t, err)
}

// checkThick asserts that the image from createThick exists.
func (r *repairFixture) checkThick() {
	r.t.Helper()
	im, err := r.client.Image(r.ctx, "Volume1/disk.img")
	if err != nil || im.Size != 4<<20 {
		r.t.Errorf("%+v, %v", im, err)
	}
}

// A volume is checked while it is exported. Damage is reported, and repaired on request.
func TestRepairOfAnExportedVolume(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	_, err := b.client.CreateImage(b.ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 32 << 20})
	must(t, err)
	_, err = b.client.CreateTargetFor(b.ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(b.ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 16M"))
	out, err := b.repair(api.Repair{Trim: true, Defragment: []string{"Volume1/disk.img"}})
	must(t, err)
	if out.Damaged || !out.Checked || out.WaitedNS == 0 || out.Coordinator != "n1" || len(out.Defragmented) != 1 || out.Trimmed == 0 {
		t.Errorf("a sound volume: %+v", out)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 7 0 16M", "write -P 8 16M 1M"))

	b.stop()
	damage(t, b.device, "agi 0", "write -d freecount 3")
	b.start()
	out, err = b.repair(api.Repair{CheckOnly: true})
	must(t, err)
	if !out.Damaged || out.Repaired || len(out.Findings) == 0 {
		t.Errorf("a damaged volume, looked at: %+v", out)
	}
	b.stop()
	b.start()
	b.awaitDefragmentPause("the file system is damaged")
	out, err = b.repair(api.Repair{})
	must(t, err)
	if !out.Damaged || !out.Repaired {
		t.Errorf("a damaged volume: %+v", out)
	}
	b.awaitDefragmentPause("has started recently")
	out, err = b.repair(api.Repair{CheckOnly: true})
	must(t, err)
	if out.Damaged {
		t.Errorf("a repaired volume: %+v", out)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 7 0 16M", "read -P 8 16M 1M"))
	_, err = b.repair(api.Repair{NoCheck: true})
	apitest.WantRefusal(t, err, api.Invalid, "nothing is left to do", "--trim")
	_, err = b.repair(api.Repair{NoCheck: true, Online: true, Trim: true})
	apitest.WantRefusal(t, err, api.Invalid, "only a check", "checkOnly")
	_, err = b.repair(api.Repair{NoCheck: true, Defragment: []string{"Volume1/none.img"}})
	apitest.WantRefusal(t, err, api.NotFound, "none.img", "")
	b.stop()
	must(t, exec.Command("xfs_repair", "-n", b.device).Run())
}

func (r *repairFixture) awaitDefragmentPause(why string) {
	r.t.Helper()
	eventually.True(r.t, why, func() bool {
		v, err := r.client.Volume(r.ctx, "Volume1")
		return err == nil && v.Nodes[0].Defragment != nil && strings.Contains(v.Nodes[0].Defragment.Waiting, why)
	})
}

// A volume that no node can mount is repaired too.
func TestRepairOfAVolumeThatDoesNotMount(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	b.createThick()
	b.stop()
	damage(t, b.device, "agf 0", "write -d freeblks 17", "agf 1", "write -d magicnum 0")
	b.start()
	out, err := b.repair(api.Repair{})
	must(t, err)
	if !out.Damaged || !out.Repaired || out.Coordinator != "n1" {
		t.Errorf("%+v", out)
	}
	b.checkThick()
}

// An interrupted repair is completed and logged before the volume is mounted.
func TestRepairThatWasCutOffIsEnded(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	n := b.daemon.parts
	_, err := b.daemon.db.UpdateVolume(b.ctx, n.volumes.All()[0].ID, func(v *records.Volume) error {
		v.PendingRepair = &records.PendingRepair{Node: "n2", Epoch: 1, Since: time.Now()}
		return nil
	})
	must(t, err)
	b.stop()
	damage(t, b.device, "agi 0", "write -d freecount 3")
	b.start()
	defer b.stop()
	eventually.True(t, "the log tells of it", func() (told bool) {
		must(t, b.client.Log(b.ctx, "Volume1", false, func(e api.Event) error {
			told = told || e.Kind == "volume.repaired" && strings.Contains(e.Text, "interrupted on node n2")
			return nil
		}))
		return told
	})
	out, err := b.repair(api.Repair{CheckOnly: true})
	if err != nil || out.Damaged {
		t.Errorf("%+v, %v", out, err)
	}
	record, err := b.daemon.db.Volume(b.ctx, b.daemon.parts.volumes.All()[0].ID)
	if err != nil || record.PendingRepair != nil {
		t.Errorf("%+v, %v", record, err)
	}
}

// ext4's own tool is used for ext4.
func TestRepairOfExt4(t *testing.T) {
	b := newRepairFixture(t, "ext4")
	b.stop()
	if out, err := exec.Command("debugfs", "-w", "-R", "set_bg 1 free_blocks_count 7", b.device).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b.start()
	out, err := b.repair(api.Repair{Trim: true})
	must(t, err)
	if !out.Damaged || !out.Repaired || out.FileSystem != "ext4" || out.Trimmed == 0 {
		t.Errorf("%+v", out)
	}
	b.stop()
	must(t, exec.Command("e2fsck", "-f", "-n", b.device).Run())
}
