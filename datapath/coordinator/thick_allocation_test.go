package coordinator_test

import (
	"errors"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

const thickSize = 48 * mib

// thickVolume has the thick image "a", which is filled with old.
type thickVolume struct {
	*chainVolume
	a      *attachedImage
	old    []byte
	filled atomic.Int64
}

func newThickVolume(t *testing.T) *thickVolume {
	v := &thickVolume{chainVolume: newChainVolume(t), old: pattern(thickSize, 1)}
	v.nextTerm(t, protectThick)
	v.Parts().Reserve.OnShortage(protocol.BackupSnapshots, agree)
	v.a = v.filledImage(t, v.old)
	v.markThick(t, "a")
	must(t, v.Create(ctx, v.meta(), "thin", protocol.CreateOptions{Size: 400 * mib}))
	return v
}

func (v *thickVolume) restart(t *testing.T) {
	v.nextTerm(t, protectThick)
	v.Parts().Reserve.OnShortage(protocol.BackupSnapshots, agree)
	v.a = v.attach(t, "a")
}

// leaveFree gives all but n bytes of the free space to a new image.
func (v *thickVolume) leaveFree(t *testing.T, n int64) {
	if size := (v.freeBytes(t) - n) &^ (mib - 1); size > 0 {
		must(t, v.Create(ctx, v.meta(), protocol.NewKey().String(), protocol.CreateOptions{Size: size, Thick: true}))
	}
}

// whileFull runs work while a neighbour takes all the space that it can get.
func (v *thickVolume) whileFull(t *testing.T, work func()) {
	v.leaveFree(t, 20*mib)
	defer v.keepFilling(t, &v.filled)()
	work()
}

func (v *thickVolume) wantWritable(t *testing.T, size int) {
	t.Helper()
	want := pattern(size, 2)
	v.whileFull(t, func() {
		for off := 0; off < size; off += mib {
			v.a.write(t, want[off:][:mib], int64(off))
		}
	})
	wantBytes(t, "the image", v.a.read(t, 0, size), want)
}

func (v *chainVolume) awaitReserve(t *testing.T, wanted bool) {
	t.Helper()
	eventually.True(t, "the reserve follows", func() bool {
		space, err := v.Space(ctx)
		return err == nil && (wanted && space.SnapshotReserve >= thickSize || !wanted && space.SnapshotReserve == 0)
	})
}

func TestThickImageKeepsDiscardedBlocks(t *testing.T) {
	for _, snapshot := range []string{"", "backup-00000000", "user"} {
		t.Run("snapshot="+snapshot, func(t *testing.T) {
			v := newThickVolume(t)
			if snapshot != "" {
				v.takeSnapshot(t, snapshot, "a")
			}
			nextTick()
			must(t, v.Unmap(ctx, v.a.call, ranges(layout.Sector, 4*mib)))
			v.whileFull(t, func() { must(t, v.Unmap(ctx, v.a.call, ranges(mib, thickSize-mib))) })
			want := slices.Concat(v.old[:layout.Sector], make([]byte, thickSize-layout.Sector))
			wantBytes(t, "the image", v.a.read(t, 0, thickSize), want)
			if snapshot == "user" {
				must(t, v.SyncAndShutDown())
				v.restart(t)
				v.wantSnapshot(t, snapshot, v.old)
				v.dropSnapshot(t, snapshot)
				v.awaitReserve(t, false)
			}
			if st, err := v.Stat(ctx, "a"); err != nil || st.Used < thickSize {
				t.Errorf("%+v, %v", st, err)
			}
			v.wantWritable(t, thickSize)
		})
	}
}

// The coordinator keeps the mark with an open image, and has to notice when it changes.
func TestUnmapFollowsTheMarkOfAnOpenImage(t *testing.T) {
	v := newThickVolume(t)
	var off int64
	wantFreed := func(when string, want bool) {
		t.Helper()
		before, err := v.Stat(ctx, "a")
		must(t, err)
		must(t, v.Unmap(ctx, v.a.call, ranges(off, 4*mib)))
		off += 4 * mib
		after, err := v.Stat(ctx, "a")
		must(t, err)
		if freed := before.Used - after.Used; freed > 2*mib != want {
			t.Errorf("%s, an unmap of 4 MiB has freed %d bytes", when, freed)
		}
	}
	wantFreed("with the mark", false)
	must(t, v.ChangeAttribute(ctx, v.meta(), "a", protocol.AttributeChange{Name: protocol.ThickAttribute, Remove: true}))
	wantFreed("without the mark", true)
	v.markThick(t, "a")
	wantFreed("with the mark again", false)
	must(t, v.ChangeAttribute(ctx, v.meta(), "a", protocol.AttributeChange{Name: protocol.ThinAttribute}))
	wantFreed("with both marks", true)
}

func TestThickImageGrowsThick(t *testing.T) {
	v := newThickVolume(t)
	v.takeSnapshot(t, "s", "a")
	nextTick()
	must(t, v.Resize(ctx, v.meta(), "a", thickSize+24*mib, false))
	v.detach(t, v.a)
	must(t, v.Resize(ctx, v.meta(), "a", 2*thickSize, false))
	must(t, v.SyncAndShutDown())
	v.restart(t)
	if err := v.Resize(ctx, v.meta(), "a", 500*mib, false); !errors.Is(err, coordinator.ErrNoSpace) {
		t.Error("beyond the free space:", err)
	}
	if st, err := v.Stat(ctx, "a"); err != nil || st.Size != 2*thickSize || st.Used/mib != 2*thickSize/mib {
		t.Errorf("%+v, %v", st, err)
	}
	v.wantWritable(t, 2*thickSize)
	v.wantSnapshot(t, "s", v.old)
}

func TestRevertedImageStaysThick(t *testing.T) {
	v := newThickVolume(t)
	must(t, v.Unmap(ctx, v.a.call, ranges(mib, thickSize-mib)))
	v.takeSnapshot(t, "s", "a")
	v.detach(t, v.a)
	must(t, v.Revert(ctx, v.meta(), "s", "a"))
	if st, err := v.Stat(ctx, "a"); err != nil || st.Used < thickSize {
		t.Errorf("%+v, %v", st, err)
	}
}

func TestCloneOfThickImageReservesSpace(t *testing.T) {
	for name, clone := range map[string]func(*testing.T, *thickVolume, string) error{
		"image": func(_ *testing.T, v *thickVolume, to string) error { return v.Clone(ctx, v.meta(), "a", to) },
		"snapshot": func(t *testing.T, v *thickVolume, to string) error {
			v.takeSnapshot(t, "backup-00000000", "a")
			defer v.dropSnapshot(t, "backup-00000000")
			return v.CloneSnapshot(ctx, v.meta(), "backup-00000000", "a", to)
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := newThickVolume(t)
			must(t, clone(t, v, "deleted"))
			v.awaitReserve(t, true)
			must(t, v.Delete(ctx, v.meta(), "deleted"))
			v.freeBytes(t) // waits for the deletion
			v.restart(t)
			v.awaitReserve(t, false)

			must(t, clone(t, v, "b"))
			v.restart(t)
			v.wantWritable(t, thickSize)
			wantBytes(t, "the clone", v.readWhole(t, "b"), v.old)
		})
	}
}

func TestSharingWithThickImageIsRefused(t *testing.T) {
	v := newThickVolume(t)
	thin := v.attach(t, "thin")
	for _, pair := range [][2]protocol.Call{{thin.call, v.a.call}, {v.a.call, thin.call}} {
		err := v.Copy(ctx, pair[0], 0, pair[1], layout.Range{Len: mib})
		if !errors.Is(err, coordinator.ErrUnsupported) {
			t.Error("a range:", err)
		}
	}
	v.leaveFree(t, thickSize)
	err := v.Clone(ctx, v.meta(), "a", "b")
	if !errors.Is(err, coordinator.ErrNoSpace) || !strings.Contains(err.Error(), "thick image a") {
		t.Error("a clone:", err)
	}
	must(t, v.Clone(ctx, v.meta(), "a", protocol.MoveFolder+"m/1")) // a move is the way out of a full volume
}

func TestThickImageOutranksAnOpenSnapshot(t *testing.T) {
	const name = "backup-00000000"
	v := newThickVolume(t)
	v.takeSnapshot(t, name, "a")
	mapped := v.attach(t, protocol.SnapshotPath(name, "a"))
	wantBytes(t, "the snapshot", mapped.read(t, 0, mib), v.old[:mib])
	v.wantWritable(t, thickSize)
	err := v.Read(ctx, mapped.call, aligned(make([]byte, mib)), 0)
	if !errors.Is(err, coordinator.ErrDamaged) || !strings.Contains(err.Error(), "the volume is full") {
		t.Error("a read of the snapshot:", err)
	}
	v.detach(t, mapped)
}

func TestUnverifiedSnapshotGetsAReserve(t *testing.T) {
	const name = "backup-00000000"
	v := newThickVolume(t)
	v.takeSnapshot(t, name, "a")
	v.inRoot(t, func(root string) error { return unix.Setxattr(root, ownerAttribute, []byte("c 1"), 0) })
	v.restart(t)
	v.awaitReserve(t, true)
	v.wantWritable(t, thickSize)
	kept := v.attach(t, protocol.SnapshotPath(protocol.AcceptUnverified(name), "a"))
	wantBytes(t, "the snapshot", kept.read(t, 0, thickSize), v.old)
}

// One survey reads only some of the extents.
func TestReserveOfFragmentedImageEndsWithItsClone(t *testing.T) {
	v := newThickVolume(t)
	v.inRoot(t, func(root string) error {
		f, err := os.OpenFile(root+"/a", os.O_RDWR, 0)
		if err != nil {
			return err
		}
		for off := int64(0); off < thickSize && err == nil; off += 8 << 10 {
			err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, 4<<10)
		}
		return errors.Join(err, f.Close())
	})
	v.restart(t)
	must(t, v.Clone(ctx, v.meta(), "a", "b"))
	v.awaitReserve(t, true)
	must(t, v.Delete(ctx, v.meta(), "b"))
	v.freeBytes(t) // waits for the deletion
	v.takeSnapshot(t, "backup-00000000", "a")
	v.dropSnapshot(t, "backup-00000000") // starts a survey
	v.awaitReserve(t, false)
}
