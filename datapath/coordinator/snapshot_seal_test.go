package coordinator_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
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

func TestUnfinishedSnapshotStaysSealedUnderOwnRecords(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*testing.T, *chainVolume, protocol.ImageID){
		"origin": func(t *testing.T, v *chainVolume, _ protocol.ImageID) {
			mustSucceed(t, v.SetOrigin("a", ""))
			nextTick()
			v.SweepOrigins()
			mustSucceed(t, v.checkOrigin("a"))
		},
		"superseded": func(t *testing.T, v *chainVolume, id protocol.ImageID) {
			mustSucceed(t, v.MarkSuperseded(ctx, "a", id, "other/a"))
		},
		"new chain": func(t *testing.T, v *chainVolume, _ protocol.ImageID) {
			v.reflink.Store(false)
			v.takeSnapshot(t, "chained", "a")
		},
		"removed chain": func(t *testing.T, v *chainVolume, _ protocol.ImageID) {
			v.reflink.Store(false)
			v.takeSnapshot(t, "chained", "a")
			nextTick()
			v.dropSnapshot(t, "chained")
		},
	} {
		t.Run(name, func(t *testing.T) {
			v, a := withUnfinishedSnapshot(t, "a")
			change(t, v, a.call.Image)
			mustSucceed(t, v.SyncAndShutDown())
			v.nextTerm(t, finishingOnDemand)
			if got := v.unfinished(t); !slices.Contains(got, "a@s") {
				t.Fatalf("the unfinished snapshots are %q, and the discarded ones %q", got, v.DiscardedSnapshots())
			}
			v.wantSnapshot(t, "s", pattern(mib, 1))
		})
	}
}

// A change that lifts only the seal of the chain breaks that of an unfinished snapshot.
func TestSealsAreLiftedTogether(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("*.go")
	if err != nil || !slices.Contains(files, "seals.go") {
		t.Fatal("the sources are missing:", err)
	}
	for _, name := range files {
		source, err := os.ReadFile(name)
		mustSucceed(t, err)
		if name != "seals.go" && strings.Contains(string(source), "chains."+"Unsealed") {
			t.Errorf("%s lifts only the seal of the chain: use Coordinator.unsealed", name)
		}
	}
}

func TestImageOfAnUnfinishedSnapshotOutlastsAFailedRescue(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "vms/a")
	changeFolder := func(flag string) {
		root, err := v.MountFD()
		mustSucceed(t, err)
		defer root.Close()
		cmd := exec.Command("chattr", flag, "/proc/self/fd/3/lost+found")
		cmd.ExtraFiles = []*os.File{root}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("chattr: %v: %s", err, out)
		}
	}
	v.inRoot(t, func(root string) error { return os.Mkdir(root+"/lost+found", 0o700) })
	changeFolder("+i")
	v.repairByHand(t, func() { v.wipeInode(t, "/vms") })
	v.wantRecovered(t, nil)
	changeFolder("-i")
	v.image(t, "b", mib)
	v.takeSnapshot(t, "later", "b") // a snapshot sets the volume's marker too
	v.nextTerm(t)
	lost := v.lostFiles(t)
	if len(lost) != 1 {
		t.Fatalf("lost+found has %d files", len(lost))
	}
	wantBytes(t, "the recovered image", lost[0], pattern(mib, 1))
}
