package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

const (
	faultySize  = mib + 5*4096 // ends within a unit
	faultyBlock = 4096
)

// badSectorVolume has the image "a" with the snapshots "before", "first" and "second". The latter two still depend
// on the image's sector at bad, which cannot be read.
type badSectorVolume struct {
	*chainVolume
	disk *faultdisk.Disk
	a    *attachedImage
	old  []byte
	bad  int64
}

func newFaultyChainVolume(t *testing.T) (*chainVolume, *faultdisk.Disk) {
	disk, dev := newFaultyDisk(t, filesystem.XFS)
	v := &chainVolume{}
	v.volume = mountWith(t, dev, v.options(1))
	return v, disk
}

func newBadSectorVolume(t *testing.T, bad int64) *badSectorVolume {
	v := &badSectorVolume{old: pattern(faultySize, 2), bad: bad}
	v.chainVolume, v.disk = newFaultyChainVolume(t)
	v.a = v.filledImage(t, pattern(faultySize, 1))
	v.takeSnapshot(t, "before", "a")
	v.a.write(t, v.old, 0)
	v.takeSnapshot(t, "first", "a")
	v.a.write(t, v.old[:faultyBlock], 0)
	v.takeSnapshot(t, "second", "a")
	v.inRoot(t, func(root string) error {
		f, err := os.Open(root + "/a")
		if err != nil {
			return err
		}
		defer f.Close()
		extents, err := filesystem.Extents(f, layout.Range{Off: bad, Len: layout.Sector})
		if err == nil {
			v.disk.Set(t, faultdisk.Faults{Unreadable: extents[0].DevOff + bad - extents[0].FileOff})
		}
		return err
	})
	if v.Read(ctx, v.a.call, make([]byte, layout.Sector), bad) == nil {
		t.Fatal("the bad sector can be read")
	}
	return v
}

// wantOnlyBadSectorLost checks a file that should have the old content.
func (v *badSectorVolume) wantOnlyBadSectorLost(t *testing.T, path string) {
	t.Helper()
	o := v.attach(t, path)
	defer v.detach(t, o)
	if v.Read(ctx, o.call, make([]byte, layout.Sector), v.bad) == nil {
		t.Errorf("%s returns data for the bad sector", path)
	}
	after := v.bad + layout.Sector
	wantBytes(t, path, o.read(t, 0, int(v.bad)), v.old[:v.bad])
	wantBytes(t, path, o.read(t, after, int(faultySize-after)), v.old[after:])
}

func TestChangesGetPastABadSector(t *testing.T) {
	const bad = 2*defaultUnit + 2*faultyBlock + layout.Sector
	const block = bad &^ (faultyBlock - 1)
	type change func(t *testing.T, v *badSectorVolume, want []byte) []byte
	write := func(off int64, n int) change {
		return func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			v.a.writeBoth(t, want, pattern(n, 3), off)
			return want
		}
	}
	for name, change := range map[string]change{
		"sector": write(bad, layout.Sector),
		"block":  write(block, faultyBlock),
		"unit":   write(2*defaultUnit, defaultUnit),
		"neighbours": func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			write(block+faultyBlock, faultyBlock)(t, v, want)
			write(block-layout.Sector, layout.Sector)(t, v, want)
			return write(block, faultyBlock)(t, v, want)
		},
		"compare and write": func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			const off = block - faultyBlock
			data := pattern(layout.Sector, 4)
			at, err := v.CompareAndWrite(ctx, v.a.call, want[off:][:layout.Sector], data, off, true)
			if at >= 0 || err != nil {
				t.Fatal(at, err)
			}
			copy(want[off:], data)
			return write(block, faultyBlock)(t, v, want)
		},
		"unmap": func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			must(t, v.Unmap(ctx, v.a.call, ranges(block, faultyBlock)))
			clear(want[block:][:faultyBlock])
			return want
		},
		"unmap of the sector": func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			must(t, v.Unmap(ctx, v.a.call, ranges(bad, layout.Sector)))
			clear(want[bad:][:layout.Sector])
			return want
		},
		// The image and its snapshots cannot both keep the bad sector, and neither may return made-up data for it.
		"beside the sector": func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			_ = v.Write(ctx, v.a.call, aligned(pattern(layout.Sector, 4)), block, true)
			if v.Read(ctx, v.a.call, make([]byte, layout.Sector), bad) == nil {
				t.Error("the image returns data for the bad sector")
			}
			return write(block, faultyBlock)(t, v, want)
		},
		"copy": func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			must(t, v.Copy(ctx, v.a.call, block, v.a.call, layout.Range{Len: faultyBlock}))
			copy(want[block:], want[:faultyBlock])
			return want
		},
		"shrink": func(t *testing.T, v *badSectorVolume, want []byte) []byte {
			v.detach(t, v.a)
			must(t, v.Resize(ctx, v.meta(), "a", block, true))
			return want[:block]
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := newBadSectorVolume(t, bad)
			want := change(t, v, slices.Clone(v.old))
			wantBytes(t, "the image", v.readWhole(t, "a"), want)
			v.wantSnapshot(t, "before", pattern(faultySize, 1))
			v.wantOnlyBadSectorLost(t, protocol.SnapshotPath("first", "a"))
			v.wantOnlyBadSectorLost(t, protocol.SnapshotPath("second", "a"))
		})
	}
}

// The sector lies in the image's last, partial unit.
func TestBadSectorStaysInItsSnapshots(t *testing.T) {
	v := newBadSectorVolume(t, mib+faultyBlock)
	v.a.write(t, pattern(faultyBlock, 3), v.bad)
	eventually.True(t, "the mark", func() bool { return v.listed(t, "second").BadBlock })
	v.takeSnapshot(t, "after", "a")
	v.nextTerm(t)
	for name, want := range map[string]bool{"before": false, "first": true, "second": true, "after": false} {
		if s := v.listed(t, name); s.BadBlock != want || s.Damaged != "" || s.Unexamined {
			t.Errorf("%+v", s)
		}
	}
	v.dropSnapshot(t, "second")
	first := protocol.SnapshotPath("first", "a")
	v.wantOnlyBadSectorLost(t, first)
	must(t, v.CloneSnapshot(ctx, v.meta(), "first", "a", "clone"))
	v.wantOnlyBadSectorLost(t, "clone")
	v.reflink.Store(true)
	must(t, v.Parts().Snapshots.ConvertSnapshots(ctx, nil))
	v.wantOnlyBadSectorLost(t, first)

	v.disk.Set(t, faultdisk.Faults{})
	wantBytes(t, "the snapshot after the error has passed", v.readWhole(t, first), v.old)
}

func TestUnwritableLayerIsReplaced(t *testing.T) {
	v, disk := newFaultyChainVolume(t)
	old := pattern(mib, 1)
	a, want := v.filledImage(t, old), slices.Clone(old)
	v.takeSnapshot(t, "s", "a")
	a.writeBoth(t, want, pattern(faultyBlock, 2), 0)
	must(t, v.AwaitChainCleanup(ctx))
	disk.Set(t, faultdisk.Faults{Fail: faultdisk.Write, FailAt: 1, BadSector: true, Medium: true})
	a.writeBoth(t, want, pattern(faultyBlock, 3), 4*defaultUnit)
	if !disk.Heal(t).Failed {
		t.Fatal("no write has failed")
	}
	must(t, v.AwaitChainCleanup(ctx))
	wantBytes(t, "the image", a.read(t, 0, mib), want)
	v.wantSnapshot(t, "s", old)
}

// breakExtentMap zeroes a sector of a file's block map between two terms.
func (v *chainVolume) breakExtentMap(t *testing.T, p string) {
	v.nextTerm(t, func(*coordinator.Options) {
		must(t, v.dev.WaitUnused(ctx))
		find := exec.Command("xfs_db", "-r", "-c", "path "+p, "-c", "addr u3.bmbt.ptrs[1]", "-c", "daddr", v.dev.Path)
		out, err := find.Output()
		var sector int64
		if _, scanErr := fmt.Sscanf(string(out), "current daddr is %d", &sector); err != nil || scanErr != nil {
			t.Fatalf("xfs_db: %v: %s", err, out)
		}
		f, err := os.OpenFile(v.dev.Path, os.O_WRONLY|os.O_SYNC, 0)
		must(t, err)
		_, err = f.WriteAt(make([]byte, layout.Sector), sector*layout.Sector)
		must(t, errors.Join(err, f.Close()))
	})
}

// The extent map of the newest layer is unreadable. The image is intact, and "old" needs no block of that layer.
func TestUnreadableLayerCostsOnlyItsSnapshots(t *testing.T) {
	loopdev.NeedsDirect(t)
	v := newChainVolume(t)
	old, want := pattern(8*mib, 1), pattern(8*mib, 2)
	a := v.filledImage(t, old)
	v.takeSnapshot(t, "old", "a")
	a.write(t, want, 0)
	v.takeSnapshot(t, "backup", "a")
	for off := int64(0); off < 7*mib; off += 128 << 10 {
		a.writeBoth(t, want, pattern(4096, 3), off)
	}
	v.breakExtentMap(t, v.chainFiles(t, "layer-1-*")[0])
	v.takeSnapshot(t, "next", "a")
	v.wantSnapshot(t, "old", old)
	if _, err := v.Parts().Comparer.MapAroundChanges(ctx, v.listed(t, "next"), v.listed(t, "backup"),
		64<<10); err == nil {
		t.Fatal("the layer can be read")
	}
	must(t, v.AwaitChainCleanup(ctx))
	if base, next := v.listed(t, "backup"), v.listed(t, "next"); !base.Unexamined || next.Unexamined {
		t.Errorf("%+v, %+v", base, next)
	}

	// XFS would shut down if it had to free the layer.
	must(t, v.DeleteSnapshot(ctx, v.meta(), "old", ""))
	v.dropSnapshot(t, "backup")
	_ = v.AwaitDeletions()
	for range 2 {
		a = v.attach(t, "a")
		a.write(t, want[:mib], 0)
		v.wantSnapshot(t, "next", want)
		v.nextTerm(t)
	}
	if !bytes.Equal(v.readWhole(t, "a"), want) {
		t.Error("the image has changed")
	}
}
