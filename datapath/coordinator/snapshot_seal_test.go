package coordinator_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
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

// wantOnlyOnRequest checks that the snapshot "s" of the image at p is unverified, also once it is finished.
func (v *chainVolume) wantOnlyOnRequest(t *testing.T, p string, want []byte) {
	t.Helper()
	for range 2 {
		v.wantUnverified(t, "s", want)
		_, diffErr := v.Parts().Comparer.MapSnapshot(ctx, v.listed(t, "s"), protocol.Snapshot{})
		_, openErr := v.tryAttach(protocol.SnapshotPath("s", p))
		for _, err := range []error{
			openErr, diffErr, v.CloneSnapshot(ctx, v.meta(), "s", p, "clone"), v.Revert(ctx, v.meta(), "s", p),
		} {
			if !errors.Is(err, coordinator.ErrUnverified) {
				t.Errorf("an unverified snapshot is used without a request: %v", err)
			}
		}
		mustSucceed(t, v.AwaitSnapshots(ctx))
		v.nextTerm(t)
	}
	if err := v.Parts().Snapshots.CopySnapshot(ctx, v.meta(), "s", "copy"); !errors.Is(err, coordinator.ErrUnverified) {
		t.Errorf("a copy would pass for good: %v", err)
	}
	v.inRoot(t, func(root string) error { // this attribute makes release 0.8 refuse the file
		files, err := filepath.Glob(filepath.Join(root, ".lunar/*/s", p))
		if len(files) != 1 {
			t.Fatal("the snapshot's files are", files, err)
		}
		_, err = unix.Getxattr(files[0], "trusted.lunar.incomplete", nil)
		return err
	})
	mustSucceed(t, v.CloneSnapshot(ctx, v.meta(), protocol.AcceptUnverified("s"), p, "clone"))
	wantBytes(t, "the clone", v.readWhole(t, "clone"), want)
	v.dropSnapshot(t, "s")
}

func TestUnfinishedSnapshotSurvivesARepair(t *testing.T) {
	t.Parallel()
	v, a := withUnfinishedSnapshot(t, "a")
	a.write(t, pattern(mib/2, 2), 0)
	v.repairByHand(t, nil, finishingOnDemand)
	v.wantOnlyOnRequest(t, "a", pattern(mib, 1))
}

func TestUnfinishedSnapshotOfAnImageChangedOutside(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "a")
	v.nextTerm(t, finishingOnDemand) // the seal passes from term to term
	var changed []byte
	v.inRoot(t, func(root string) error {
		before, err := os.Stat(root + "/a")
		mustSucceed(t, err, writeOutside(root))
		changed, err = os.ReadFile(root + "/a")
		mustSucceed(t, err)
		return os.Chtimes(root+"/a", time.Time{}, before.ModTime())
	})
	v.nextTerm(t, finishingOnDemand)
	v.wantOnlyOnRequest(t, "a", changed)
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
	mustSucceed(t, v.AwaitSnapshots(ctx))
	v.wantUnverified(t, "s", pattern(mib, 1))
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
			mustSucceed(t, v.Parts().Departures.MarkSuperseded(ctx, "a", id, "other/a"))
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
				t.Fatalf("the unfinished snapshots are %q, and the discarded ones %q", got,
					v.Parts().Snapshots.DiscardedSnapshots())
			}
			v.wantSnapshot(t, "s", pattern(mib, 1))
		})
	}
}

// A change that lifts only the seal of the chain breaks that of an unfinished snapshot.
func TestSealsAreLiftedTogether(t *testing.T) {
	t.Parallel()
	const seals = "internal/mounted/seals.go"
	core, coreErr := filepath.Glob("*.go")
	parts, partsErr := filepath.Glob("internal/*/*.go")
	files := slices.Concat(core, parts)
	if err := errors.Join(coreErr, partsErr); err != nil || len(core) == 0 || !slices.Contains(files, seals) {
		t.Fatal("the sources are missing:", err)
	}
	for _, name := range files {
		source, err := os.ReadFile(name)
		mustSucceed(t, err)
		if name != seals && strings.Contains(strings.ToLower(string(source)), "chains."+"unsealed") {
			t.Errorf("%s lifts only the seal of the chain: use Volume.Unsealed", name)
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
	mustSucceed(t, v.AwaitSnapshots(ctx))
	v.image(t, "b", mib)
	v.takeSnapshot(t, "later", "b") // a snapshot sets the volume's marker too
	v.nextTerm(t)
	lost := v.lostFiles(t)
	if len(lost) != 1 {
		t.Fatalf("lost+found has %d files", len(lost))
	}
	wantBytes(t, "the recovered image", lost[0], pattern(mib, 1))
}

// A volume of release 0.8 has no marker, so nothing tells a deleted image from one that a repair has left nameless.
func TestNamelessImageIsKeptOnAVolumeWithoutAMarker(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "vms/a")
	v.inRoot(t, func(root string) error { return os.Remove(root + "/.lunar/repair-marker") })
	v.repairByHand(t, func() { v.wipeInode(t, "/vms") })
	mustSucceed(t, v.AwaitSnapshots(ctx))
	lost := v.lostFiles(t)
	if len(lost) != 1 {
		t.Fatalf("lost+found has %d files", len(lost))
	}
	wantBytes(t, "the recovered image", lost[0], pattern(mib, 1))
}

func TestUnverifiedSnapshotOutlastsAnotherRepair(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"folder", "attributes"} {
		t.Run(lost, func(t *testing.T) {
			v, _ := withUnfinishedSnapshot(t, "a")
			v.repairByHand(t, nil)
			mustSucceed(t, v.AwaitSnapshots(ctx))
			if lost == "folder" {
				v.repairByHand(t, func() { v.wipeInode(t, "/.lunar/snapshots/s") })
			} else {
				v.inRoot(t, func(root string) error { return stripAttributes(root + "/.lunar/snapshots/s/a") })
				v.repairByHand(t, nil)
			}
			v.wantOnlyOnRequest(t, "a", pattern(mib, 1))
		})
	}
}

// stripAttributes does what a repair does to a file whose attribute block is damaged.
func stripAttributes(p string) error {
	names := make([]byte, 4096)
	n, err := unix.Listxattr(p, names)
	if err != nil {
		return err
	}
	for name := range strings.SplitSeq(string(names[:n]), "\x00") {
		if strings.HasPrefix(name, "trusted.lunar.") {
			err = errors.Join(err, unix.Removexattr(p, name))
		}
	}
	return err
}

// The file lacks all its blocks, and has lost the attribute that says so.
func TestUnfinishedSnapshotWithoutAttributesIsUnverified(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "a")
	v.inRoot(t, func(root string) error { return stripAttributes(root + "/.lunar/making/unfinished/s/a") })
	v.repairByHand(t, nil, finishingOnDemand)
	v.wantOnlyOnRequest(t, "a", make([]byte, mib))
}

// Release 0.8 would finish the snapshot as a good one if it found the source under the ID of the snapshot's file.
func TestOlderReleaseCannotFinishAnUnverifiedSnapshot(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "a")
	v.repairByHand(t, nil, finishingOnDemand)
	const sources = ".lunar/making/unfinished/.sources"
	if v.exists(t, fmt.Sprintf("%s/%016x", sources, uint64(v.listed(t, "s").ID))) {
		t.Error("release 0.8 would find the source")
	}
	v.nextTerm(t, finishingOnDemand)
	v.wantOnlyOnRequest(t, "a", pattern(mib, 1))
	v.inRoot(t, func(root string) error { return os.Remove(filepath.Join(root, sources)) }) // it is empty
}

func TestChangeOutsideOutlastsAnInterruptedMount(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "a")
	var changed []byte
	v.inRoot(t, func(root string) (err error) {
		mustSucceed(t, writeOutside(root))
		changed, err = os.ReadFile(root + "/a")
		return err
	})
	v.nextTerm(t, finishingOnDemand, func(o *coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx), coordinator.ClaimAndCrash(ctx, v.dev, *o))
		o.Epoch++
	})
	v.wantOnlyOnRequest(t, "a", changed)
}

// The chain and the unfinished snapshot must not each take the other's link for the image's name.
func TestNamelessImageWithAChainAndAnUnfinishedSnapshot(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "vms/a")
	v.reflink.Store(false)
	v.takeSnapshot(t, "chained", "vms/a")
	v.repairByHand(t, func() { v.wipeInode(t, "/vms") }, finishingOnDemand)
	v.nextTerm(t, finishingOnDemand)
	v.wantSnapshot(t, "chained", pattern(mib, 1))
	v.dropSnapshot(t, "chained")
	mustSucceed(t, v.AwaitSnapshots(ctx))
	lost := v.lostFiles(t)
	if len(lost) != 1 {
		t.Fatalf("lost+found has %d files", len(lost))
	}
	wantBytes(t, "the recovered image", lost[0], pattern(mib, 1))
}

// The folder of the unfinished snapshots is unreadable for one term, in which their image is overwritten.
func TestImageOutlivesTheFolderOfItsUnfinishedSnapshot(t *testing.T) {
	loopdev.NeedsDirect(t)
	v, _ := withUnfinishedSnapshot(t, "a")
	var folder unix.Stat_t
	v.inRoot(t, func(root string) error {
		return unix.Stat(filepath.Join(root, filesystem.StagingFolder, "unfinished"), &folder)
	})
	setFormat := func(format string) func(*coordinator.Options) {
		return func(*coordinator.Options) {
			mustSucceed(t, v.dev.WaitUnused(ctx))
			v.editInode(t, "/", fmt.Sprint("inode ", folder.Ino), "write -d core.format "+format)
		}
	}
	v.nextTerm(t, finishingOnDemand, setFormat("9"))
	a := v.attach(t, "a")
	a.write(t, pattern(mib, 2), 0)
	wantBytes(t, "the image", a.read(t, 0, mib), pattern(mib, 2))
	v.nextTerm(t, finishingOnDemand, setFormat("1"))
	v.wantOnlyOnRequest(t, "a", pattern(mib, 2))
}

// A crash during the removal of a chain leaves its link to the image in the staging folder, which the mount empties.
func TestUnfinishedSnapshotStaysSealedWhileAMountCleansUp(t *testing.T) {
	t.Parallel()
	v, _ := withUnfinishedSnapshot(t, "a")
	v.inRoot(t, func(root string) error {
		return os.Link(root+"/a", filepath.Join(root, filesystem.StagingFolder, "base"))
	})
	mustSucceed(t, v.SetOrigin("a", "a")) // this seals the image again
	nextTick()
	v.nextTerm(t, finishingOnDemand)
	v.wantSnapshot(t, "s", pattern(mib, 1))
}
