package daemon

import (
	"errors"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/node/failover"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
)

// currentTerm returns the volume's Coordinator, which every offline check replaces.
func (r *repairFixture) currentTerm() *coordinator.Coordinator {
	return r.daemon.parts.failover.LocalCoordinator(r.daemon.parts.volumes.All()[0])
}

// A check whose estimate exceeds the limit is refused before any pause. Here the estimate is wrong, because a damaged
// inode claims 200 million extents, and the volume can still be repaired.
func TestRepairIsRefusedBeforeLongPause(t *testing.T) {
	b := newRepairFixtureOfSize(t, "xfs", 1<<40)
	b.createThick()
	_, err := b.client.CreateImage(b.ctx, api.CreateImage{Image: "Volume1/damaged.img", Size: 1 << 20})
	must(t, err)
	out, err := b.repair(api.Repair{CheckOnly: true})
	must(t, err)
	if e := out.Estimate; e == nil || e.ReadLatencyNS <= 0 || e.CheckNS <= 0 || e.RepairNS <= e.CheckNS {
		t.Errorf("the estimate of a sound volume: %+v", e)
	}
	b.stop()
	damage(t, b.device, "path /damaged.img", "write -d core.nblocks 200000000", "write -d core.nextents 200000000")
	b.start()
	b.checkThick()
	term := b.currentTerm()
	for _, request := range []api.Repair{{}, {CheckOnly: true}, {CheckOnly: true, Online: true}} {
		_, err = b.repair(request)
		apitest.WantRefusal(t, err, api.Refused, "would pause I/O for about", "the limit is 40s", "--wait")
		if refusal := new(api.Error); errors.As(err, &refusal) && strings.Contains(refusal.Hint, "online") {
			t.Errorf("the hint suggests an online check that would not fit: %s", refusal.Hint)
		}
	}
	if term == nil || b.currentTerm() != term {
		t.Error("the volume was unmounted for a check that was refused")
	}
	out, err = b.repair(api.Repair{Wait: true})
	if must(t, err); !out.Repaired || out.Estimate.CheckNS < int64(failover.RepairWaitLimit) {
		t.Errorf("with --wait: %+v", out)
	}
	b.checkThick()
}

// A volume that mounts, but whose inodes cannot be listed, is repaired without an estimate.
func TestRepairWithoutEstimate(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	b.createThick()
	b.stop()
	damage(t, b.device, "agi 3", "addr root", "write -d magic 0")
	b.start()
	b.checkThick()
	var phases []string
	out, err := b.client.RepairVolume(b.ctx, "Volume1", api.Repair{}, func(s api.RepairStep) { phases = append(phases, s.Phase) })
	if must(t, err); !out.Repaired || out.Estimate != nil || !slices.Contains(phases, failover.PhaseEstimate) {
		t.Errorf("%+v, %q", out, phases)
	}
	b.stop()
	must(t, exec.CommandContext(b.ctx, "xfs_repair", "-n", b.device).Run())
}

// An online check scrubs the mounted volume, and finds damage. Other requests still unmount it. The suite `repair`
// provides a kernel for this test.
func TestOnlineCheck(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	b.createThick()
	term := b.currentTerm()
	if _, err := term.Parts().Maintenance.Scrub(b.ctx, func(string) {}); errors.Is(err, filesystem.ErrUnsupported) {
		t.Skip("this kernel lacks CONFIG_XFS_ONLINE_SCRUB")
	}
	out, err := b.repair(api.Repair{CheckOnly: true, Online: true})
	must(t, err)
	if !out.Checked || out.Damaged || out.Online == nil || out.WaitedNS != 0 || out.RedirectedNS != 0 || b.currentTerm() != term {
		t.Errorf("a sound volume: %+v", out)
	}
	for _, request := range []api.Repair{{CheckOnly: true}, {CheckOnly: true, Wait: true}} {
		if out, err = b.repair(request); err != nil || !out.Checked || out.Online != nil || out.WaitedNS == 0 {
			t.Errorf("%+v: %+v, %v", request, out, err)
		}
	}
	b.stop()
	damage(t, b.device, "agi 3", "write -d freecount 3")
	b.start()
	b.checkThick()
	out, err = b.repair(api.Repair{CheckOnly: true, Online: true})
	if must(t, err); !out.Damaged || out.Repaired || out.Online == nil || len(out.Findings) == 0 {
		t.Errorf("a damaged volume: %+v", out)
	}
	out, err = b.repair(api.Repair{})
	if must(t, err); !out.Repaired || out.Online != nil {
		t.Errorf("its repair: %+v", out)
	}
}
