package coordinator_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// withHistory gives the image "a" the snapshots "s0", "s1" and so on. Snapshot i has pattern i, and the image pattern n.
func (v *chainVolume) withHistory(t *testing.T, n int) *chainVolume {
	a := v.filledImage(t, pattern(mib, 0))
	for i := range n {
		v.takeSnapshot(t, fmt.Sprint("s", i), "a")
		a.write(t, pattern(mib, byte(i+1)), 0)
	}
	return v
}

func (v *chainVolume) wantHistory(t *testing.T, from, n int) {
	t.Helper()
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	for i := from; i < n; i++ {
		v.wantSnapshot(t, fmt.Sprint("s", i), pattern(mib, byte(i)))
	}
}

// repairByHand starts the next term after damage, which may be nil, and xfs_repair. Lunar has no record of either.
func (v *chainVolume) repairByHand(t *testing.T, damage func(), changes ...func(*coordinator.Options)) {
	t.Helper()
	v.nextTerm(t, append(changes, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		if damage != nil {
			damage()
		}
		if out, err := exec.Command("xfs_repair", v.dev.Path).CombinedOutput(); err != nil {
			t.Fatalf("xfs_repair: %v: %s", err, out)
		}
	})...)
}

// withoutCleanup delays all background work, by a member that never answers.
func withoutCleanup(o *coordinator.Options) { o.Members = []protocol.NodeID{"n9"} }

// editInode runs commands of xfs_db on the file or folder p of the unmounted volume.
func (v *chainVolume) editInode(t *testing.T, p string, commands ...string) string {
	t.Helper()
	args := []string{"-x", "-c", "path " + p}
	for _, command := range commands {
		args = append(args, "-c", command)
	}
	out, err := exec.Command("xfs_db", append(args, v.dev.Path)...).CombinedOutput()
	if err != nil {
		t.Fatalf("xfs_db: %v: %s", err, out)
	}
	return string(out)
}

// wipeFolderBlock zeroes the first sector of a folder that has a block.
func (v *chainVolume) wipeFolderBlock(t *testing.T, p string) {
	t.Helper()
	var sector int64
	out := v.editInode(t, p, "dblock 0", "daddr")
	if _, err := fmt.Sscanf(out, "current daddr is %d", &sector); err != nil {
		t.Fatalf("%s has no block: %s", p, out)
	}
	v.overwrite(t, make([]byte, layout.Sector), sector)
}

// wipeInode makes xfs_repair drop a file or folder.
func (v *chainVolume) wipeInode(t *testing.T, p string) {
	t.Helper()
	v.editInode(t, p, "write -d core.format 9")
}

// lostFiles returns the contents of the files in lost+found.
func (v *chainVolume) lostFiles(t *testing.T) (contents [][]byte) {
	t.Helper()
	v.inRoot(t, func(root string) error {
		found, err := filepath.Glob(root + "/lost+found/*")
		for _, p := range found {
			content, readErr := os.ReadFile(p)
			contents, err = append(contents, content), errors.Join(err, readErr)
		}
		return err
	})
	return contents
}

func TestChainSurvivesRepairs(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 3)
	v.repairByHand(t, nil)
	v.wantHistory(t, 0, 3)

	v.takeSnapshot(t, "s3", "a")
	v.attach(t, "a").write(t, pattern(mib, 4), 0)
	v.dropSnapshot(t, "s2") // a merged layer needs a new digest
	v.repairByHand(t, nil, func(o *coordinator.Options) { o.Repaired = true })
	v.wantHistory(t, 0, 2)
	v.wantHistory(t, 3, 4)
}

// A repair drops the attributes of a stub, which must not pass for a file of zeroes. They may have had a verdict.
func TestChainRestoresABareStub(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 2)
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	v.nextTerm(t, withoutCleanup)
	v.inRoot(t, func(root string) error { return stripStub(root + "/.lunar/chained/s1/a") })
	v.repairByHand(t, nil)
	v.wantHistory(t, 0, 1)
	v.wantUnverified(t, "s1", pattern(mib, 1))
}

// After a crash, the repair may have discarded the log. The digests on the disk then prove nothing, even if they match.
func TestChainIsUnverifiedAfterACrashAndARepair(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	v.nextTerm(t)
	mustSucceed(t, v.SyncAndShutDown())
	v.repairByHand(t, func() { mustSucceed(t, filesystem.Replay(ctx, v.dev, false), v.dev.WaitUnused(ctx)) })
	v.takeSnapshot(t, "later", "a")
	v.attach(t, "a").write(t, pattern(mib, 2), 0)
	v.repairByHand(t, nil) // it settles nothing, and spares the later snapshot
	v.wantDamaged(t, "s0", "repaired")
	v.wantSnapshot(t, "later", pattern(mib, 1))
	mustSucceed(t, v.CloneSnapshot(ctx, v.meta(), protocol.AcceptUnverified("s0"), "a", "b"))
	wantBytes(t, "the clone", v.plainFile(t, "b"), pattern(mib, 0))
}

// Lunar's own repair validates the chains even if the term before has crashed.
func TestChainIsPreparedForARepair(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 2)
	mustSucceed(t, v.SyncAndShutDown())
	v.nextTerm(t, withoutCleanup)
	mustSucceed(t, v.Parts().Ownership.PrepareForRepair(ctx))
	v.repairByHand(t, nil)
	v.wantHistory(t, 0, 2)
}

func TestChainRepairCondemnsOnlyWhatItHarmed(t *testing.T) {
	t.Parallel()
	const shorten = "write -d u3.bmx[0].blockcount 1"
	for name, c := range map[string]struct {
		file, edit, reason string
		goodFrom           int
		unverified         bool
	}{
		"layer dropped":   {"layer-1-*", "write -d core.format 9", "lost", 2, false},
		"layer shortened": {"layer-1-*", shorten, "has changed a file", 2, false},
		"image shortened": {"base", shorten, "has changed its image", 3, true},
		"image dropped":   {"base", "write -d core.format 9", "lost", 3, false},
	} {
		t.Run(name, func(t *testing.T) {
			v := newChainVolume(t).withHistory(t, 3)
			file := v.chainFiles(t, c.file)[0]
			v.repairByHand(t, func() { v.editInode(t, file, c.edit) })
			for i := range c.goodFrom {
				if s := v.listed(t, fmt.Sprint("s", i)); !strings.Contains(s.Damaged, c.reason) || s.Unverified != c.unverified {
					t.Errorf("the snapshot is listed as %+v", s)
				}
			}
			v.wantHistory(t, c.goodFrom, 3)
		})
	}
}

// Whichever of Lunar's folders a repair drops, the snapshots come back, and keep their content under further writes.
func TestChainSurvivesTheLossOfItsFolders(t *testing.T) {
	t.Parallel()
	const snapshots = 6 // enough for the chain's folder to need a block
	for _, folder := range []string{"/.lunar", "/.lunar/chains", "/.lunar/chained", "/.lunar/chained/s1", "block", "inode"} {
		t.Run(path.Base(folder), func(t *testing.T) {
			v := newChainVolume(t).withHistory(t, snapshots)
			v.reflink.Store(true)
			v.takeSnapshot(t, "plain", "a")
			chain, taken := path.Dir(v.chainFiles(t, "base")[0]), v.listed(t, "s1").Taken
			v.repairByHand(t, func() {
				switch folder {
				case "block":
					v.wipeFolderBlock(t, chain)
				case "inode":
					v.wipeInode(t, chain)
				default:
					v.wipeInode(t, folder)
				}
			})
			v.attach(t, "a").write(t, pattern(mib, 99), 0)
			v.nextTerm(t)
			v.wantSnapshot(t, "plain", pattern(mib, snapshots))
			if lost := v.lostFiles(t); len(lost) > 0 {
				t.Errorf("%d files are left in lost+found", len(lost))
			}
			if now := v.listed(t, "s1").Taken; max(now-taken, taken-now) > 60e9 {
				t.Errorf("the snapshot's time has changed from %d to %d", taken, now)
			}
			v.wantHistory(t, 0, snapshots)
			v.repairByHand(t, nil) // the files of a new folder have new digests
			v.wantHistory(t, 0, snapshots)
		})
	}
}

// The link in the chain keeps a repair from moving the image to lost+found. That is no deletion.
func TestChainKeepsAnImageThatLostItsName(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	for _, name := range []string{"vms/kept", "vms/deleted"} {
		o := v.image(t, name, mib)
		o.write(t, pattern(mib, 1), 0)
		v.takeSnapshot(t, path.Base(name), name)
		o.write(t, pattern(mib, 2), 0)
		v.detach(t, o)
	}
	mustSucceed(t, v.Delete(ctx, v.meta(), "vms/deleted"))
	v.repairByHand(t, func() { v.wipeInode(t, "/vms") })
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	for _, name := range []string{"kept", "deleted"} {
		v.wantSnapshot(t, name, pattern(mib, 1))
		v.dropSnapshot(t, name)
	}
	lost := v.lostFiles(t)
	if len(lost) != 1 {
		t.Fatalf("lost+found has %d files", len(lost))
	}
	wantBytes(t, "the recovered image", lost[0], pattern(mib, 2))
}

// Without the record of its deletion, an image is kept.
func TestChainKeepsAnImageWhoseDeletionRecordIsLost(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	v.nextTerm(t, withoutCleanup)
	v.inRoot(t, func(root string) error {
		folder := root + path.Dir(v.chainFiles(t, "base")[0])
		return errors.Join(os.Remove(root+"/a"), unix.Removexattr(folder, "trusted.lunar.status"))
	})
	v.repairByHand(t, nil)
	v.dropSnapshot(t, "s0")
	if lost := v.lostFiles(t); len(lost) != 1 {
		t.Fatalf("lost+found has %d files", len(lost))
	}
}

// Without a repair, only a user can have removed the image's name.
func TestChainAcceptsADeletionByHand(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	v.nextTerm(t, withoutCleanup)
	nextTick()
	v.inRoot(t, func(root string) error { return os.Remove(root + "/a") })
	v.nextTerm(t)
	v.dropSnapshot(t, "s0")
	if lost := v.lostFiles(t); len(lost) > 0 {
		t.Error("the deleted image has come back")
	}
}

// asOfRelease08 leaves the volume as a mount by release 0.8 does, after change.
func (v *chainVolume) asOfRelease08(t *testing.T, change func(root string) error) {
	v.nextTerm(t, withoutCleanup)
	words := strings.Fields(v.ownerText(t))
	v.inRoot(t, func(root string) error {
		nextTick()
		return errors.Join(change(root), unix.Setxattr(root, ownerAttribute, []byte(strings.Join(words[:3], " ")), 0))
	})
	v.nextTerm(t)
}

// Release 0.8 neither keeps the change time nor records deletions, and condemns all snapshots after a repair.
func TestChainAfterRelease08(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 2)
	v.asOfRelease08(t, func(root string) error {
		condemned := unix.Setxattr(root+"/.lunar/chained/s0/a", "trusted.lunar.damaged", []byte("the volume was repaired"), 0)
		return errors.Join(condemned, os.Chmod(root+"/a", 0o640))
	})
	v.wantHistory(t, 1, 2)
	mustSucceed(t, v.CloneSnapshot(ctx, v.meta(), protocol.AcceptUnverified("s0"), "a", "b"))
	wantBytes(t, "the clone of the condemned snapshot", v.plainFile(t, "b"), pattern(mib, 0))

	v.asOfRelease08(t, func(root string) error { return os.Remove(root + "/a") })
	v.wantHistory(t, 1, 2)
	v.repairByHand(t, nil)
	v.wantHistory(t, 1, 2)
	if lost := v.lostFiles(t); len(lost) > 0 {
		t.Error("the deleted image has come back")
	}
}

// The folder of a chain is damaged. Its image is read, written and backed up, and a repair brings the snapshots back.
func TestImageOutlivesItsChainFolder(t *testing.T) {
	loopdev.NeedsDirect(t)
	v := newChainVolume(t).withHistory(t, 6)
	folder := path.Dir(v.chainFiles(t, "base")[0])
	v.nextTerm(t, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		v.wipeFolderBlock(t, folder)
	})
	a := v.attach(t, "a")
	wantBytes(t, "the image", a.read(t, 0, mib), pattern(mib, 6))
	v.takeSnapshot(t, "s6", "a")
	a.write(t, pattern(mib, 7), 0)
	v.takeSnapshot(t, "backup", "a")
	v.wantSnapshot(t, "backup", pattern(mib, 7))
	if s := v.listed(t, "s0"); !s.Unexamined || s.Damaged != "" {
		t.Errorf("the snapshot is listed as %+v", s)
	}
	v.repairByHand(t, nil)
	v.wantDamaged(t, "s0", "repaired")
	for i := range 7 {
		name := fmt.Sprint("s", i)
		mustSucceed(t, v.CloneSnapshot(ctx, v.meta(), protocol.AcceptUnverified(name), "a", name))
		wantBytes(t, "snapshot "+name, v.plainFile(t, name), pattern(mib, byte(i)))
	}
}

// A sector cannot be read for a while. If it belongs to the chain, writes go on, and no snapshot is the worse for it.
func TestChainSavesWhileItIsUnreadable(t *testing.T) {
	loopdev.NeedsDirect(t)
	disk, dev := newFaultyDisk(t, filesystem.XFS)
	v := &chainVolume{}
	v.volume = mountWith(t, dev, v.options(1))
	v.withHistory(t, 6).takeSnapshot(t, "s6", "a")
	mustSucceed(t, v.Handover(ctx))
	disk.Save(t)
	overflows := 0
	for n, injected := 1, true; injected; n++ {
		disk.RollBack(t)
		o := v.options(v.Epoch() + 1)
		o.Engine = v.engine
		withoutCleanup(&o)
		v.volume = mountWith(t, dev, o)
		disk.Set(t, faultdisk.Faults{Fail: faultdisk.Read, FailAt: n, BadSector: true})
		a, err := v.tryAttach("a")
		injected = disk.Outcome(t).Failed
		if err == nil && injected && v.Write(ctx, a.call, pattern(mib/2, 7), 0, true) == nil && v.exists(t, ".lunar/overflow") {
			overflows++
			disk.Heal(t)
			v.wantSnapshot(t, "s6", pattern(mib, 6))
			a.write(t, pattern(mib, 8), 0) // the overflow layer is still the active one
			v.wantSnapshot(t, "s6", pattern(mib, 6))
			v.nextTerm(t)
			v.wantHistory(t, 0, 7)
		}
		disk.CutPower(t)
		v.endOnDeadDisk(t)
		disk.Set(t, faultdisk.Faults{})
		mustSucceed(t, dev.WaitUnused(ctx))
	}
	if overflows == 0 {
		t.Error("no bad sector has hit the chain alone")
	}
}

func (v *chainVolume) exists(t *testing.T, p string) (exists bool) {
	v.inRoot(t, func(root string) error {
		_, err := os.Stat(root + "/" + p)
		exists = err == nil
		return nil
	})
	return exists
}
