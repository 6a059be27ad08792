package coordinator_test

import (
	"os"
	"slices"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

func finishingOnDemand(o *coordinator.Options) { *o = o.FinishingOnDemand() }

// withUnfinishedSnapshot returns a volume whose image at p has the unfinished snapshot "s" of pattern 1.
func withUnfinishedSnapshot(t *testing.T, p string) (*chainVolume, *attachedImage) {
	v := newChainVolume(t)
	v.reflink.Store(true)
	v.nextTerm(t, finishingOnDemand)
	o := v.image(t, p, mib)
	o.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "s", p)
	nextTick()
	return v, o
}

func (v *chainVolume) wantDiscarded(t *testing.T) {
	t.Helper()
	if got := v.DiscardedSnapshots(); !slices.Equal(got, []string{"s"}) {
		t.Errorf("the discarded snapshots are %q", got)
	}
}

func TestUnfinishedSnapshotOfAnImageChangedOutside(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "a")
	v.nextTerm(t, finishingOnDemand) // the seal passes from term to term
	v.inRoot(t, func(root string) error {
		before, err := os.Stat(root + "/a")
		mustSucceed(t, err, writeOutside(root))
		return os.Chtimes(root+"/a", time.Time{}, before.ModTime())
	})
	v.nextTerm(t)
	v.wantDiscarded(t)
}

func TestUnfinishedSnapshotStaysSealed(t *testing.T) {
	t.Parallel()
	v, a := withUnfinishedSnapshot(t, "a")
	mode := uint32(0o640)
	for _, change := range []func() error{
		func() error { return v.Write(ctx, a.call, pattern(4096, 2), 0, true) },
		func() error { return v.Write(ctx, a.call, pattern(4096, 2), 8192, true) }, // in an image that was opened later
		func() error { return v.WriteBytes(ctx, a.call, []byte("x"), 2*mib) },
		func() error { return v.Unmap(ctx, a.call, []layout.Range{{Off: savedUnit, Len: savedUnit}}) },
		func() error { return v.ChangeFile(ctx, v.meta(), "a", protocol.FileChange{Mode: &mode}) },
		func() error { v.takeSnapshot(t, "other", "a"); return v.DeleteSnapshot(ctx, v.meta(), "other", "") },
	} {
		nextTick()
		mustSucceed(t, change(), v.SyncAndShutDown())
		v.nextTerm(t, finishingOnDemand)
		a = v.attach(t, "a")
	}
	if got := v.unfinished(t); !slices.Equal(got, []string{"a@s"}) {
		t.Fatalf("the unfinished snapshots are %q", got)
	}
	v.wantSnapshot(t, "s", pattern(mib, 1))
}

// The snapshot's link to its image keeps a repair from moving the image to lost+found.
func TestUnfinishedSnapshotKeepsAnImageThatLostItsName(t *testing.T) {
	t.Parallel()
	v, a := withUnfinishedSnapshot(t, "vms/a")
	a.write(t, pattern(mib/2, 2), 0)
	want := a.read(t, 0, mib)
	v.repairByHand(t, func() { v.wipeInode(t, "/vms") })
	v.wantDiscarded(t)
	lost := v.lostFiles(t)
	if len(lost) != 1 {
		t.Fatalf("lost+found has %d files", len(lost))
	}
	wantBytes(t, "the recovered image", lost[0], want)
}
