package coordinator_test

import (
	"errors"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

func (v *chainVolume) wantUnverified(t *testing.T, name string, want []byte) {
	t.Helper()
	s := v.listed(t, name)
	if !s.Unverified {
		t.Fatalf("the snapshot is listed as %+v", s)
	}
	wantBytes(t, "snapshot "+name, v.readWhole(t, protocol.SnapshotPath(protocol.AcceptUnverified(name), s.Path)), want)
}

// A chain may lose its folder and its marker at once. Its stubs lead back to the image.
func TestChainIsMadeAgainFromItsStubs(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	v.filledImage(t, pattern(mib, 0))
	v.takeSnapshot(t, "s0", "a")
	marker := v.chainFiles(t, "repair-marker")[0]
	v.repairByHand(t, func() {
		v.wipeInode(t, marker)
		v.wipeInode(t, path.Dir(marker))
	})
	v.attach(t, "a").write(t, pattern(mib, 1), 0)
	v.nextTerm(t)
	v.wantHistory(t, 0, 1)
}

func TestChainOfAGrownImageSurvivesARepair(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	v.nextTerm(t)
	mustSucceed(t, v.Resize(ctx, v.meta(), "a", 2*mib, false))
	v.repairByHand(t, nil)
	v.wantHistory(t, 0, 1)
}

// Release 0.8 leaves the volume's marker cleared after a repair. That says nothing about its later snapshots.
func TestChainIsYoungerThanTheRepair(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	v.asOfRelease08(t, func(root string) error { return os.Truncate(root+"/.lunar/repair-marker", 0) })
	v.wantHistory(t, 0, 1)
}

// Release 0.8 has freed the blocks of a deleted image that its snapshot does not need, and has not recorded that.
func TestChainNamesAnIncompleteImage(t *testing.T) {
	t.Parallel()
	for _, trimmed := range []bool{false, true} {
		v := newChainVolume(t).withHistory(t, 1)
		v.nextTerm(t, withoutCleanup)
		v.inRoot(t, func(root string) error {
			f, err := os.OpenFile(root+"/a", os.O_WRONLY, 0)
			if trimmed && err == nil {
				err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, mib)
			}
			folder := root + path.Dir(v.chainFiles(t, "base")[0])
			return errors.Join(err, f.Close(), os.Remove(root+"/a"), unix.Removexattr(folder, "trusted.lunar.status"))
		})
		v.repairByHand(t, nil)
		v.inRoot(t, func(root string) error {
			lost, err := filepath.Glob(root + "/lost+found/*")
			if len(lost) != 1 || strings.HasSuffix(lost[0], "incomplete") != trimmed {
				t.Errorf("trimmed: %t; lost+found has %q", trimmed, lost)
			}
			return err
		})
	}
}

// A crash between the record of a deletion and the unlink leaves a live image, whose name a repair may take.
func TestChainForgetsAnInterruptedDeletion(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	v.nextTerm(t, withoutCleanup)
	folder, status := path.Dir(v.chainFiles(t, "base")[0]), make([]byte, 256)
	deleted := func(root string) *byte {
		n, err := unix.Getxattr(root+folder, "trusted.lunar.status", status)
		mustSucceed(t, err)
		status = status[:n]
		return &status[n-18]
	}
	v.inRoot(t, func(root string) error {
		*deleted(root) = '1'
		return unix.Setxattr(root+folder, "trusted.lunar.status", status, 0)
	})
	v.nextTerm(t, withoutCleanup)
	v.attach(t, "a")
	v.inRoot(t, func(root string) error {
		if *deleted(root) != '0' {
			t.Errorf("the open image has the status %q", status)
		}
		return nil
	})
}

// hideChain makes the folder of the only chain unreadable in the next term, until the returned function is called.
func (v *chainVolume) hideChain(t *testing.T) (heal func()) {
	folder := path.Dir(v.chainFiles(t, "base")[0])
	v.nextTerm(t, withoutCleanup)
	v.inRoot(t, func(root string) error {
		return errors.Join(os.Rename(root+folder, root+"/.lunar/away"), os.WriteFile(root+folder, nil, 0o600))
	})
	return func() {
		v.inRoot(t, func(root string) error {
			return errors.Join(os.Remove(root+folder), os.Rename(root+"/.lunar/away", root+folder))
		})
	}
}

func TestChainIsUnreadableDuringAChangeAndADeletion(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	heal := v.hideChain(t)
	v.nextTerm(t)
	nextTick()
	mustSucceed(t, v.ChangeFile(ctx, v.meta(), "a", protocol.FileChange{Mode: new(uint32(0o640))}))
	mustSucceed(t, v.Delete(ctx, v.meta(), "a"))
	heal()
	v.wantHistory(t, 0, 1)
	if lost := v.lostFiles(t); len(lost) > 0 {
		t.Error("the deleted image has come back")
	}
}

// The overflow folder keeps the seal through any number of terms, and shows a change by another program.
func TestChainIsUnreadableForSeveralTerms(t *testing.T) {
	t.Parallel()
	for _, outside := range []bool{false, true} {
		v := newChainVolume(t).withHistory(t, 1)
		v.takeSnapshot(t, "s1", "a")
		heal := v.hideChain(t)
		for i := range 2 {
			v.nextTerm(t, withoutCleanup)
			v.attach(t, "a").write(t, pattern(mib/2, 9), int64(i)*mib/2)
			if nextTick(); outside && i == 0 {
				v.inRoot(t, writeOutside)
			}
		}
		v.nextTerm(t, withoutCleanup)
		heal()
		v.nextTerm(t)
		if outside {
			v.wantDamaged(t, "s1", "could not be read")
		} else {
			v.wantHistory(t, 0, 2)
		}
	}
}

// The chain is first read long after the repair that has dropped a snapshot's folder. Its name is taken by then.
func TestChainRestoresAStubLate(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 2)
	heal := v.hideChain(t)
	v.repairByHand(t, func() { v.wipeInode(t, "/.lunar/chained/s0") })
	v.reflink.Store(true)
	v.image(t, "b", mib)
	v.takeSnapshot(t, "s0", "b")
	heal()
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	v.nextTerm(t)
	names := v.snapshots(t)
	i := slices.IndexFunc(names, func(s string) bool { return strings.HasPrefix(s, "a@recovered-") })
	if i < 0 {
		t.Fatal("the snapshots are", names)
	}
	v.wantSnapshot(t, strings.TrimPrefix(names[i], "a@"), pattern(mib, 0))
}

// A user's folder in lost+found is damaged after the repair. That keeps no snapshot from coming back.
func TestChainIsRestoredBesideAnUnreadableFile(t *testing.T) {
	loopdev.NeedsDirect(t)
	v := newChainVolume(t).withHistory(t, 2)
	v.inRoot(t, func(root string) error {
		folder := root + "/lost+found/0/" + padding
		return errors.Join(os.MkdirAll(folder+"a", 0o700), os.MkdirAll(folder+"b", 0o700))
	})
	v.nextTerm(t, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		v.wipeInode(t, "/.lunar/chains")
		_, err := filesystem.Repair(ctx, v.dev, false, func(string) {})
		mustSucceed(t, err)
		v.wipeFolderBlock(t, "/lost+found/0")
	})
	for range 2 {
		v.wantSnapshot(t, "s0", pattern(mib, 0))
		v.nextTerm(t)
	}
}

func TestSnapshotsAreListedBesideAnUnreadableOne(t *testing.T) {
	loopdev.NeedsDirect(t)
	v := newChainVolume(t).withHistory(t, 1)
	v.image(t, "b"+padding, mib)
	v.image(t, "c"+padding, mib)
	v.takeSnapshot(t, "broken", "b"+padding, "c"+padding)
	v.nextTerm(t, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		v.wipeFolderBlock(t, "/.lunar/chained/broken")
	})
	v.takeSnapshot(t, "s1", "a")
	v.wantHistory(t, 0, 2)
	if s := v.listed(t, "broken"); !s.Unexamined || s.Damaged != "" {
		t.Errorf("the snapshot is listed as %+v", s)
	}
}

// A sweep would forget the record of a backup whose snapshot is not listed.
func TestSnapshotWithoutAReadableImageIsListed(t *testing.T) {
	loopdev.NeedsDirect(t)
	v := newChainVolume(t)
	v.reflink.Store(true)
	v.image(t, "a", mib)
	v.takeSnapshot(t, "broken", "a")
	mustSucceed(t, v.AwaitSnapshots(ctx))
	v.nextTerm(t, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		v.editInode(t, "/.lunar/snapshots/broken/a", "write -d core.format 7")
	})
	if s := v.listed(t, "broken"); !s.IsPlaceholder() {
		t.Errorf("the snapshot is listed as %+v", s)
	}
}

// Hosts wait for each mount, so only the first after a repair searches lost+found.
func TestVolumeWithoutChainsIsMarked(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	v.inRoot(t, func(root string) error { return os.MkdirAll(root+"/lost+found/128", 0o700) })
	v.nextTerm(t)
	if !v.exists(t, ".lunar/repair-marker") {
		t.Error("the volume has no marker")
	}
}

// A layer has stayed in lost+found after a read error, or under release 0.8, and the image has a new chain by now.
func TestChainRefusesALayerOfAnEarlierChain(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "old", "a")
	a.write(t, pattern(mib, 2), 0)
	v.detach(t, a)
	layer := v.chainFiles(t, "layer-*")[0]
	v.inRoot(t, func(root string) error {
		mustSucceed(t, os.Mkdir(root+"/lost+found", 0o700))
		return os.Rename(root+layer, root+"/lost+found/7")
	})
	v.dropSnapshot(t, "old")
	v.takeSnapshot(t, "new", "a")
	v.inRoot(t, func(root string) error { return os.Remove(root + "/.lunar/repair-marker") })
	v.nextTerm(t)
	v.wantSnapshot(t, "new", pattern(mib, 2))
	v.repairByHand(t, nil)
	v.wantSnapshot(t, "new", pattern(mib, 2))
	v.wantRecovered(t, nil)
}
