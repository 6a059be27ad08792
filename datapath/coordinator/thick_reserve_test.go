package coordinator_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

func protectThick(o *coordinator.Options) { o.ProtectThick = true }

// keepFilling lets a thin image take all the space that it gets, from the offset next on, until stop is called. It returns
// once the volume is full.
func (v *chainVolume) keepFilling(t *testing.T, next *atomic.Int64) (stop func()) {
	thin, full := v.attach(t, "thin"), make(chan struct{})
	isFull := sync.OnceFunc(func() { close(full) })
	var stopped atomic.Bool
	var writer sync.WaitGroup
	writer.Go(func() {
		defer isFull()
		for data := aligned(pattern(mib, 9)); !stopped.Load(); {
			switch err := v.Write(ctx, thin.call, data, next.Load(), false); {
			case err == nil:
				next.Add(mib)
			case errors.Is(err, coordinator.ErrNoSpace):
				isFull()
			default:
				t.Error(err)
				return
			}
		}
	})
	<-full
	return func() {
		stopped.Store(true)
		writer.Wait()
	}
}

// Each term overwrites all that the earlier terms have overwritten, and more, while a neighbour competes for the space.
func TestReserveServesOnlyItsThickImage(t *testing.T) {
	const size = 72 * mib
	for name, reflink := range map[string]bool{"reflink": true, "copy-before-write": false} {
		t.Run(name, func(t *testing.T) {
			v := newChainVolume(t)
			v.reflink.Store(reflink)
			v.nextTerm(t, protectThick)
			old := pattern(size, 1)
			a, want := v.filledImage(t, old), slices.Clone(old)
			v.markThick(t, "a")
			v.takeSnapshot(t, "older", "a")
			a.writeBoth(t, want, pattern(8*mib, 2), 0)
			v.takeSnapshot(t, "newer", "a")
			newer := slices.Clone(want)
			a.writeBoth(t, want, pattern(8*mib, 7), 0)
			v.takeSnapshot(t, "backup-00000000", "a")
			space, err := v.Space(ctx)
			must(t, err)
			large := protocol.CreateOptions{Size: (space.Free - 32*mib) &^ (mib - 1), Thick: true}
			must(t, v.Create(ctx, v.meta(), "large", large))
			must(t, v.Create(ctx, v.meta(), "thin", protocol.CreateOptions{Size: 400 * mib}))

			var filled atomic.Int64
			for term := range int64(3) {
				v.Parts().Reserve.OnShortage(protocol.BackupSnapshots, agree)
				stop := v.keepFilling(t, &filled)
				a = v.attach(t, "a")
				for off := int64(0); off < (term+1)*size/3 && err == nil; off += mib {
					copy(want[off:], pattern(mib, byte(3+term)))
					err = v.Write(ctx, a.call, want[off:][:mib], off, false)
				}
				stop()
				must(t, err)
				v.nextTerm(t, protectThick)
			}
			if all, err := v.SnapshotEntries(ctx); err != nil || len(all) != 2 {
				t.Errorf("the backup's snapshot was not given up: %+v, %v", all, err)
			}
			wantBytes(t, "the image", v.readWhole(t, "a"), want)
			v.wantSnapshot(t, "newer", newer)
			v.dropSnapshot(t, "newer")
			v.wantSnapshot(t, "older", old)
		})
	}
}

// The refused changes allocate outside the batches of first writes, most of them through the page cache.
func TestOtherAllocationsRespectTheFloor(t *testing.T) {
	const size, block = 400 * mib, 4096
	v := newChainVolume(t)
	v.nextTerm(t, protectThick)
	v.unit.Store(block)
	v.filledImage(t, pattern(32*mib, 1))
	v.markThick(t, "a")
	v.takeSnapshot(t, "s", "a")
	v.closedImage(t, "origin", mib, 2)
	must(t, v.Clone(ctx, v.meta(), "origin", "clone"))
	must(t, v.Create(ctx, v.meta(), "thin", protocol.CreateOptions{Size: size}))
	must(t, v.Create(ctx, v.meta(), "odd", protocol.CreateOptions{Size: mib + 512}))
	thin, odd, clone := v.attach(t, "thin"), v.attach(t, "odd"), v.attach(t, "clone")
	small, sector := pattern(10, 3), aligned(pattern(512, 4))
	must(t, v.Create(ctx, v.meta(), "tail", protocol.CreateOptions{}))
	tail := v.attach(t, "tail")
	must(t, v.WriteBytes(ctx, tail.call, small, 0))
	large := protocol.CreateOptions{Size: (v.freeBytes(t) - 24*mib) &^ (mib - 1), Thick: true}
	must(t, v.Create(ctx, v.meta(), "large", large))
	var filled atomic.Int64
	v.keepFilling(t, &filled)()

	for name, change := range map[string]func() error{
		"an append":              func() error { return v.WriteBytes(ctx, thin.call, pattern(mib, 5), size) },
		"bytes in a hole":        func() error { return v.WriteBytes(ctx, thin.call, small, size-mib+1) },
		"a sector in a hole":     func() error { return v.Write(ctx, thin.call, sector, size-2*mib, false) },
		"the partial last block": func() error { return v.Write(ctx, odd.call, sector, mib, false) },
		"a new thick image": func() error {
			return v.Create(ctx, v.meta(), "new", protocol.CreateOptions{Size: mib, Thick: true})
		},
	} {
		if err := change(); !errors.Is(err, coordinator.ErrNoSpace) {
			t.Errorf("%s: %v", name, err)
		}
	}
	must(t, v.WriteBytes(ctx, thin.call, small, 1)) // these blocks exist
	must(t, v.WriteBytes(ctx, tail.call, small, int64(len(small))))

	must(t, v.Unmap(ctx, clone.call, []layout.Range{{Len: 512}})) // a part of a shared block
	wantBytes(t, "the clone", clone.read(t, 0, block), append(make([]byte, 512), pattern(mib, 2)[512:block]...))

	v.ForgetLayout(thin.call, layout.Range{Len: mib})
	must(t, v.WriteBytes(ctx, thin.call, small, 1))
	v.ForgetLayout(tail.call, layout.Range{Len: mib})
	must(t, v.WriteBytes(ctx, tail.call, small, 2*int64(len(small))))
	present := thin.read(t, 0, 512)
	v.ForgetLayout(thin.call, layout.Range{Len: mib})
	if at, err := v.CompareAndWrite(ctx, thin.call, present, sector, 0, false); at >= 0 || err != nil {
		t.Errorf("COMPARE AND WRITE in a forgotten region: %d, %v", at, err)
	}

	var deleted atomic.Bool
	v.OnStep(func(step string) {
		if step == "no space for a new image" && !deleted.Swap(true) { // as if XFS freed its blocks only now
			must(t, v.Delete(ctx, v.meta(), "large"))
		}
	})
	must(t, v.Create(ctx, v.meta(), "again", protocol.CreateOptions{Size: large.Size / 2, Thick: true}))
}

func TestShortageSparesAnUnverifiedSnapshot(t *testing.T) {
	const size, name = 64 * mib, "backup-00000000"
	v := newChainVolume(t)
	v.filledImage(t, pattern(size, 1))
	v.markThick(t, "a")
	v.takeSnapshot(t, name, "a")
	v.inRoot(t, func(root string) error { return unix.Setxattr(root, ownerAttribute, []byte("c 1"), 0) })
	v.nextTerm(t, protectThick)
	v.Parts().Reserve.OnShortage(protocol.BackupSnapshots, agree)
	v.takeSnapshot(t, "backup-00000001", "a")
	v.awaitReserve(t, true)
	space, err := v.Space(ctx)
	must(t, err)
	large := protocol.CreateOptions{Size: (space.Free - 24*mib) &^ (mib - 1), Thick: true}
	must(t, v.Create(ctx, v.meta(), "large", large))
	a := v.attach(t, "a")
	for off := int64(0); off < size && err == nil; off += mib {
		err = v.Write(ctx, a.call, aligned(pattern(mib, 2)), off, false)
	}
	if all, listErr := v.SnapshotEntries(ctx); listErr != nil || len(all) != 1 || !all[0].Unverified {
		t.Errorf("only the good snapshot should be given up: %+v, %v; the writes: %v", all, listErr, err)
	}
}

func (v *chainVolume) markThick(t *testing.T, p string) {
	mark := protocol.AttributeChange{Name: protocol.ThickAttribute, Value: []byte("1")}
	must(t, v.ChangeAttribute(ctx, v.meta(), p, mark))
}

func agree(context.Context, protocol.Snapshot) bool { return true }

// Once units count as saved because a point has ended, a power cut does not bring that point back.
func TestSkippingCommitsTheEndOfAPoint(t *testing.T) {
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(4*mib, 1))
	v.image(t, "b", mib)
	v.takeSnapshot(t, "older", "a")
	a.write(t, pattern(mib, 2), 0)
	v.takeSnapshot(t, "newer", "a", "b")
	a.write(t, pattern(mib, 3), 2*mib)
	must(t, v.AwaitChainCleanup(ctx))
	var cut atomic.Bool
	v.OnStep(func(step string) {
		if step == "unlinked" && !cut.Swap(true) {
			if found, err := v.CleanAndSkipSaved(ctx, a.call); !found || err != nil {
				t.Errorf("nothing was skipped: %v", err)
			}
			_ = v.Shutdown()
		}
	})
	if v.DeleteSnapshot(ctx, v.meta(), "newer", "a") == nil {
		t.Fatal("the deletion has not noticed the cut")
	}
	v.OnStep(nil)
	v.nextTerm(t)
	if s := v.listed(t, "newer"); s.Path != "b" {
		t.Errorf("the point is back: %+v", s)
	}
}

func TestShortageSparesSnapshotsOfOtherImages(t *testing.T) {
	const size, replica = 4 * mib, "replica-0123456789abcdef-"
	v := newChainVolume(t)
	v.reflink.Store(true)
	v.detach(t, v.filledImage(t, pattern(size, 1)))
	v.closedImage(t, "b", size, 2)
	v.takeSnapshot(t, "backup-00000000", "a", "b")
	v.takeSnapshot(t, replica+"0", "a", "b")
	mustSucceed(t, v.Delete(ctx, v.meta(), "a"), v.Delete(ctx, v.meta(), "b"))
	a := v.filledImage(t, pattern(size, 3))
	v.takeSnapshot(t, "backup-00000001", "a")
	v.takeSnapshot(t, replica+"1", "a")
	v.Parts().Reserve.OnShortage(protocol.BackupSnapshots, agree)
	v.Parts().Reserve.OnShortage(protocol.ReplicaSnapshots, agree)
	v.GiveUpSnapshots(ctx, a.call)
	all, err := v.SnapshotEntries(ctx)
	must(t, err)
	var left []string
	for _, s := range all {
		left = append(left, s.Name)
	}
	if !slices.Equal(left, []string{"backup-00000000", "backup-00000000", replica + "0", replica + "0"}) {
		t.Errorf("left: %v", left)
	}
}

func TestShortageSparesASnapshotThatCannotBeExamined(t *testing.T) {
	v := newChainVolume(t)
	v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "backup-00000000", "a")
	s := v.listed(t, "backup-00000000")
	v.nextTerm(t)
	a := v.attach(t, "a")
	a.write(t, pattern(4096, 2), 0)
	unopenable := s
	unopenable.Path = "missing"
	if v.MayGiveUp(ctx, a.call, unopenable) {
		t.Error("it is given up without a verdict")
	}
	if !v.MayGiveUp(ctx, a.call, s) {
		t.Error("it is kept although it is good")
	}
}

func TestShortageAwaitsTheOwners(t *testing.T) {
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "backup-00000000", "a")
	defer time.AfterFunc(100*time.Millisecond, func() {
		v.Parts().Reserve.OnShortage(protocol.BackupSnapshots, agree)
	}).Stop()
	if !v.GiveUpSnapshots(ctx, a.call) {
		t.Error("nothing was given up")
	}
}

// The reserve leaves less than a quarter of the volume free.
func TestMissingReserveIsMadeUp(t *testing.T) {
	const size = 128 * mib
	v := newChainVolume(t)
	must(t, v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: size, Thick: true}))
	v.markThick(t, "a")
	v.takeSnapshot(t, "s", "a")
	other := protocol.CreateOptions{Size: (v.freeBytes(t) - size - 32*mib) &^ (mib - 1), Thick: true}
	must(t, v.Create(ctx, v.meta(), "other", other))
	v.nextTerm(t, protectThick)
	eventually.True(t, "the reserve is made", func() bool {
		space, err := v.Space(ctx)
		return err == nil && space.SnapshotReserve >= size
	})
}

func TestReserveServesAnImageWhoseSnapshotIsUnreadable(t *testing.T) {
	loopdev.NeedsDirect(t)
	const size = 32 * mib
	v := newChainVolume(t)
	v.nextTerm(t, protectThick)
	v.filledImage(t, pattern(size, 1))
	v.markThick(t, "a")
	v.image(t, "b"+padding, mib)
	v.image(t, "c"+padding, mib)
	v.takeSnapshot(t, "broken", "a", "b"+padding, "c"+padding)
	large := protocol.CreateOptions{Size: (v.freeBytes(t) - 24*mib) &^ (mib - 1), Thick: true}
	must(t, v.Create(ctx, v.meta(), "large", large))
	v.nextTerm(t, protectThick, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		v.wipeFolderBlock(t, "/.lunar/chained/broken")
	})
	a := v.attach(t, "a")
	for off := int64(0); off < size; off += mib {
		a.write(t, pattern(mib, 2), off)
	}
	if space, err := v.Space(ctx); err != nil || space.SnapshotReserve >= size {
		t.Errorf("the reserve was not drawn on: %+v, %v", space, err)
	}
}
