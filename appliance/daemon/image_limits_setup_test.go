package daemon

import (
	"strings"
	"testing"

	"lunar/appliance/api"
)

func TestRestoredVolumeKeepsLimits(t *testing.T) {
	s, ctx := newSavedVolume(t, func(b *testNode) {
		b.limitIOPS("Volume1", 1000)
		b.limitIOPS("Volume1/later/", 2000)
		b.limitIOPS("Volume1/a.img", 3000)
		b.limitIOPS("Volume1/b.img", 0)
	}), t.Context()
	must(t, s.client.DeleteTarget(ctx, iqn, true))
	must(t, s.client.EjectVolume(ctx, "Volume1"))
	s.limitIOPS("New", 50)
	done, err := s.client.RestoreVolume(ctx, s.restore)
	must(t, err)
	s.expectLimits("New/=50 New/a.img=3000 New/b.img=0 New/later/=2000")
	if !strings.Contains(strings.Join(done.Warnings, "; "), `are kept: 1, starting with "New/"`) {
		t.Errorf("warnings: %q", done.Warnings)
	}
}

func TestVolumeTakesItsLimitsAlong(t *testing.T) {
	b, device := newBackupNode(t, "a.img")
	ctx := t.Context()
	b.limitIOPS("Volume1/d/", 1000)
	b.limitIOPS("Volume1/a.img", 2000)
	must(t, b.client.EjectVolume(ctx, "Volume1"))
	other := newTestNode(t)
	other.start()
	for _, n := range []*testNode{b, other} { // the first remembers them, and the other finds them on the disk
		_, err := n.client.AddVolume(ctx, api.AddVolume{Device: device, Name: "Back"})
		must(t, err)
		n.expectLimits("Back/a.img=2000 Back/d/=1000")
		must(t, n.client.EjectVolume(ctx, "Back"))
	}
}

func TestLimitsFailOverAndBack(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.near.Sources = []string{"vms"}
	r.createImages("vms/a", "vms/b", "vms/slow/c", "outside")
	r.limitIOPS("Volume1", 1000)
	r.limitIOPS("Volume1/outside", 10)
	r.limitIOPS("Volume1/vms/b", 2000)
	r.limitIOPS("Volume1/vms/slow/", 3000)
	const near = "Volume1/=1000 Volume1/outside=10 Volume1/vms/b=2000 Volume1/vms/slow/=3000"

	final := r.near.release(true)
	r.near.transferTo(r.far, final, nil).complete()
	r.expectLimits(near)
	must(t, r.far.Promote(ctx, final, "00000002"))
	const far = "Far/dr/=1000 Far/dr/vms/b=2000 Far/dr/vms/slow/=3000 "
	r.expectLimits(far + near)

	back := r.far.release(true)
	r.far.transferTo(r.near, back, &final).complete()
	must(t, r.near.Promote(ctx, back, "00000003"))
	r.expectLimits(far + near)
}
