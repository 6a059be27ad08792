package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

const savedUnit = protocol.DefaultAllocationUnit

// filledImage makes the image "a" with that content.
func (v *chainVolume) filledImage(t testing.TB, content []byte) *attachedImage {
	t.Helper()
	a := v.image(t, "a", int64(len(content)))
	a.write(t, content, 0)
	return a
}

// writeAtOnce starts a write of 4 KiB at each offset on one Carrier, and waits for all.
func (o *attachedImage) writeAtOnce(t testing.TB, seed byte, offsets ...int64) {
	t.Helper()
	var left sync.WaitGroup
	var batch []*protocol.Transfer
	for _, off := range offsets {
		batch = append(batch, &protocol.Transfer{Write: true, Buf: filesystem.AlignedCopy(pattern(4096, seed)), Off: off})
	}
	left.Add(len(batch))
	k := o.v.Carrier(o.call, protocol.AnyLane, func(done []*protocol.Transfer) { left.Add(-len(done)) })
	if rest := k.Start(slices.Clone(batch)); len(rest) > 0 {
		t.Fatalf("%d writes were left to the blocking call", len(rest))
	}
	left.Wait()
	if slices.ContainsFunc(batch, func(w *protocol.Transfer) bool { return !w.Done }) {
		t.Fatal("a write has failed on the lane")
	}
}

func TestChainKeepsTheImageInOnePiece(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	content := pattern(16*mib, 1)
	a := v.filledImage(t, content)
	before, err := v.Stat(ctx, "a")
	mustSucceed(t, err)
	var kept [][]byte
	for round := range 3 {
		v.takeSnapshot(t, fmt.Sprint("s", round), "a")
		kept = append(kept, slices.Clone(content))
		var offsets []int64
		for i := range int64(64) { // two writes in each unit
			offsets = append(offsets, i/2*4*savedUnit+i%2*8192+int64(round)*savedUnit)
			copy(content[offsets[i]:], pattern(4096, byte(10+round)))
		}
		a.writeAtOnce(t, byte(10+round), offsets...)
	}
	if after, err := v.Stat(ctx, "a"); err != nil || after.Extents != before.Extents {
		t.Errorf("%d extents have become %d: %v", before.Extents, after.Extents, err)
	}
	wantBytes(t, "the image's file", v.plainFile(t, "a"), content)
	for round, want := range kept {
		v.wantSnapshot(t, fmt.Sprint("s", round), want)
	}
	changed, err := v.Diff(ctx, "a", "s1", "s2")
	if err != nil || len(changed) != 32 || changed[0] != (layout.Range{Off: savedUnit, Len: savedUnit}) {
		t.Errorf("the diff is %v: %v", changed, err)
	}
	if s := v.listed(t, "s1"); !s.CopyBeforeWrite || s.Unfinished || s.Exclusive < 32*savedUnit || s.Exclusive > 33*savedUnit {
		t.Errorf("%+v", s)
	}
}

func TestChainGrantsOnlySavedUnitsForWriting(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(2*mib, 1))
	whole, unit := layout.Range{Len: 2 * mib}, layout.Range{Off: savedUnit, Len: savedUnit}
	a.grantedAll(t)
	v.takeSnapshot(t, "s", "a")
	if !a.layout().Is(whole, isShared) {
		t.Fatal("after the snapshot:", a.layout().Extents())
	}
	recalls := a.recalled()
	a.write(t, pattern(4096, 2), savedUnit)
	v.Settle()
	mustSucceed(t, v.GrantByExtents(a.call))
	if l := a.layout(); !l.Is(unit, layout.State.Writable) || l.Bytes(layout.Written) != savedUnit || a.recalled() != recalls {
		t.Fatal("after a first write:", l.Extents(), a.recalled()-recalls)
	}
	v.dropSnapshot(t, "s")
	mustSucceed(t, v.GrantByExtents(a.call))
	if !a.layout().Is(whole, layout.State.Writable) || len(v.chainFiles(t, "*")) > 0 {
		t.Fatal("after the last snapshot:", a.layout().Extents())
	}
}

// LayersAfterBase: a unit is saved and overwritten after the reader has found that no layer has it.
func TestChainReadIsOvertakenByAWrite(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	v.overtakeReads(t, a)
	if s := v.listed(t, "s"); s.Exclusive != 2*savedUnit {
		t.Errorf("the writes have saved %d bytes", s.Exclusive)
	}
}

func (v *chainVolume) overtakeReads(t *testing.T, a *attachedImage) {
	for _, off := range []int64{0, 4 * savedUnit} { // the first write makes the layer, and the second adds to it
		overwrite := sync.OnceFunc(func() { a.write(t, pattern(4096, 2), off) })
		v.OnStep(func(step string) {
			if step == "reading base" {
				overwrite()
			}
		})
		v.wantSnapshot(t, "s", pattern(mib, 1))
	}
}

func TestChainMergesBeneathAReader(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	content := pattern(2*mib, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "old", "a")
	old := v.attach(t, protocol.SnapshotPath("old", "a"))
	for i := range 4 {
		a.write(t, pattern(4096, byte(i+2)), 0)
		a.write(t, pattern(4096, byte(i+2)), int64(i+1)*savedUnit)
		v.takeSnapshot(t, fmt.Sprint("s", i), "a")
	}
	for _, name := range []string{"s1", "s0", "s2"} {
		v.OnStep(func(step string) {
			p := make([]byte, len(content))
			if step != "layers merged" {
				return
			}
			if err := v.Read(ctx, old.call, p, 0); err != nil || !slices.Equal(p, content) {
				t.Errorf("during a merge, the old snapshot has other content: %v", err)
			}
		})
		v.dropSnapshot(t, name)
		wantBytes(t, "the old snapshot", old.read(t, 0, len(content)), content)
	}
	if layers, s := v.chainFiles(t, "layer-*"), v.listed(t, "old"); len(layers) != 1 || s.Exclusive != 5*savedUnit {
		t.Errorf("%d bytes in %v", s.Exclusive, layers)
	}
}

func TestChainOfAHugeThinImage(t *testing.T) {
	t.Parallel()
	const size, far = 1 << 50, 1<<49 + 12288
	v := newChainVolume(t)
	a := v.image(t, "a", size)
	v.takeSnapshot(t, "empty", "a")
	a.write(t, pattern(4096, 1), far)
	v.takeSnapshot(t, "s", "a")
	mustSucceed(t, v.Unmap(ctx, a.call, []layout.Range{{Len: size}}))
	unit := layout.Range{Off: far, Len: 1}.Align(savedUnit)
	if changed, err := v.Diff(ctx, "a", "empty", "s"); err != nil || !slices.Equal(changed, []layout.Range{unit}) {
		t.Errorf("the diff is %v: %v", changed, err)
	}
	if held, err := v.HasExclusive(ctx, "empty", ""); held || err != nil {
		t.Errorf("saved holes count as data: %v", err)
	}
	s := v.attach(t, protocol.SnapshotPath("s", "a"))
	if mapped, n, err := v.Mapped(ctx, s.call, 0); mapped || n != unit.Off || err != nil {
		t.Error(mapped, n, err)
	}
	wantBytes(t, "the unmapped block", s.read(t, far, 4096), pattern(4096, 1))
	v.detach(t, s)
	v.dropSnapshot(t, "s")
	wantBytes(t, "the hole", v.attach(t, protocol.SnapshotPath("empty", "a")).read(t, far, 4096), make([]byte, 4096))
}

func (v *chainVolume) freeBytes(t testing.TB) int64 {
	t.Helper()
	mustSucceed(t, v.AwaitChainCleanup(ctx), v.AwaitDeletions())
	space, err := v.Space(ctx)
	mustSucceed(t, err)
	return space.Free
}

func TestChainTakesOverTheBlocksOfALargeUnmap(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	content := pattern(32*mib, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "s", "a")
	least := v.freeBytes(t)
	v.OnStep(func(step string) {
		if space, err := v.Space(ctx); step == "saved" && (err != nil || space.Free < least-mib) {
			t.Errorf("saving has taken %d bytes: %v", least-space.Free, err)
		}
	})
	mustSucceed(t, v.Unmap(ctx, a.call, []layout.Range{{Off: 512, Len: 30 * mib}}))
	v.OnStep(nil)
	a.write(t, pattern(mib, 2), 4*mib)
	v.wantSnapshot(t, "s", content)
}

func TestChainFreesWhatOnlyADeletedImageHad(t *testing.T) {
	v := newChainVolume(t)
	a := v.image(t, "a", 40*mib)
	a.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	free := v.freeBytes(t)
	a.write(t, pattern(32*mib, 2), savedUnit)
	v.detach(t, a)
	mustSucceed(t, v.Delete(ctx, v.meta(), "a"))
	if now := v.freeBytes(t); now < free-mib {
		t.Errorf("the deleted image still takes %d bytes", free-now)
	}
	if held, err := v.HasExclusive(ctx, "s", ""); !held || err != nil {
		t.Errorf("the snapshot of a deleted image counts as empty: %v", err)
	}
	v.nextTerm(t)
	v.wantSnapshot(t, "s", append(pattern(mib, 1), make([]byte, 39*mib)...))
}

func (v *chainVolume) useUpSpace(t testing.TB) {
	filler, off := v.image(t, "filler", 1<<30), int64(0)
	for _, n := range []int{4 * mib, 4096} {
		for v.Write(ctx, filler.call, pattern(n, 3), off, false) == nil {
			off += int64(n)
		}
	}
}

// Deleting the newest snapshot of an open image frees what the older snapshot has saved too.
func TestChainMergesOnAFullVolume(t *testing.T) {
	v := newChainVolume(t)
	content := pattern(16*mib, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "old", "a")
	a.write(t, pattern(8*mib, 2), 0)
	v.takeSnapshot(t, "new", "a")
	a.write(t, pattern(8*mib, 3), 0)
	for off := int64(8 * mib); off < 16*mib; off += 2 * savedUnit {
		a.write(t, pattern(4096, 3), off)
	}
	v.useUpSpace(t)
	v.dropSnapshot(t, "new")
	if free := v.freeBytes(t); free < 7*mib {
		t.Errorf("%d bytes are free beside the layers %v", free, v.chainFiles(t, "layer-*"))
	}
	a.write(t, pattern(4096, 4), 8*mib+savedUnit)
	v.wantSnapshot(t, "old", content)
}

func TestChainOnAFullVolume(t *testing.T) {
	v := newChainVolume(t)
	content := pattern(8*mib, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0)
	v.useUpSpace(t)
	if err := v.Write(ctx, a.call, pattern(4*mib, 4), 4*mib, false); !errors.Is(err, coordinator.ErrNoSpace) {
		t.Fatal("a first write on a full volume:", err)
	}
	a.write(t, pattern(4096, 5), 4096) // its unit is saved
	wantBytes(t, "the range of the failed write", a.read(t, 4*mib, 4*mib), content[4*mib:])
	v.wantSnapshot(t, "s", content)
	v.dropSnapshot(t, "s")
	a.write(t, pattern(4*mib, 4), 4*mib)
}

func TestConversionKeepsIDsAndOpenSnapshots(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	content := pattern(2*mib, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0)
	before, open := v.listed(t, "s"), v.attach(t, protocol.SnapshotPath("s", "a"))
	v.reflink.Store(true)
	if err := v.Parts().Snapshots.ConvertSnapshots(ctx, nil); !errors.Is(err, coordinator.ErrInUse) {
		t.Fatal("a conversion beside an open snapshot:", err)
	}
	a.write(t, pattern(4096, 3), mib)
	wantBytes(t, "the open snapshot", open.read(t, 0, len(content)), content)
	v.detach(t, open)
	mustSucceed(t, v.Parts().Snapshots.ConvertSnapshots(ctx, nil))
	if after := v.listed(t, "s"); after.CopyBeforeWrite || after.ID != before.ID || after.Set != before.Set || after.Taken != before.Taken {
		t.Errorf("%+v has become %+v", before, after)
	}
	a.write(t, pattern(4096, 4), mib+savedUnit)
	wantBytes(t, "the snapshot's file", v.plainFile(t, protocol.SnapshotPath("s", "a")), content)
	if owner := v.ownerText(t); owner != "c 1" {
		t.Errorf("release 0.7 cannot parse the owner %q", owner)
	}
}

// OnlyWrittenCounts: a crash can leave blocks in a layer that were allocated and never written.
func TestChainIgnoresUnwrittenBlocks(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	content := pattern(mib, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0)
	v.inRoot(t, func(root string) error {
		f, err := os.OpenFile(root+v.chainFiles(t, "layer-*")[0], os.O_RDWR, 0)
		return errors.Join(err, unix.Fallocate(int(f.Fd()), 0, 0, mib), f.Close())
	})
	v.wantSnapshot(t, "s", content)
	v.detach(t, a) // seals the layer, so that its extents are read
	v.wantSnapshot(t, "s", content)
}

// DataAndHolesAgree: the hole that an UNMAP has left in a saved unit is not recorded with the image's older holes.
func TestChainRecordsOnlyOldHoles(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.image(t, "a", 2*mib)
	a.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	mustSucceed(t, v.Unmap(ctx, a.call, []layout.Range{{Len: savedUnit}}))
	a.write(t, pattern(4096, 2), mib)
	bitmap := make([]byte, 4096)
	v.inRoot(t, func(root string) error {
		f, err := os.Open(root + v.chainFiles(t, "layer-*")[0])
		if err == nil {
			_, err = f.ReadAt(bitmap, 128*mib)
		}
		return errors.Join(err, f.Close())
	})
	const bytesPerMiB = mib / 4096 / 8
	want := make([]byte, 4096)
	copy(want[bytesPerMiB:], bytes.Repeat([]byte{0xff}, bytesPerMiB))
	wantBytes(t, "the bitmap", bitmap, want)
}

// A shrink saves no holes. The layers that follow it record that the image ended earlier, also through the cleanup.
func TestChainKeepsTheHolesThatAShrinkCutOff(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.image(t, "a", 4*mib)
	a.write(t, pattern(2*mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	v.detach(t, a)
	mustSucceed(t, v.Resize(ctx, v.meta(), "a", mib, true))
	a = v.attach(t, "a")
	mustSucceed(t, v.Resize(ctx, v.meta(), "a", 4*mib, false))
	a.write(t, pattern(3*mib, 2), mib)
	v.detach(t, a)
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	v.wantSnapshot(t, "s", append(pattern(2*mib, 1), make([]byte, 2*mib)...))
}

func TestChainMergesHoles(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.image(t, "a", 2*mib)
	a.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "old", "a")
	a.write(t, pattern(4096, 2), 0)
	v.takeSnapshot(t, "middle", "a")
	a.write(t, pattern(4096, 3), mib)
	v.takeSnapshot(t, "new", "a")
	v.dropSnapshot(t, "middle")
	if layers := v.chainFiles(t, "layer-*"); len(layers) != 1 {
		t.Errorf("the layers are not merged: %v", layers)
	}
	v.wantSnapshot(t, "old", append(pattern(mib, 1), make([]byte, mib)...))
}
