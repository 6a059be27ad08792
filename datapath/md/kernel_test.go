package md

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/layout"
	"lunar/internal/eventually"
)

var whole = Range{0, testSize}

func TestAssembleWriteAndStop(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, sector := range []uint32{512, 4096} {
		t.Run(fmt.Sprint(sector), func(t *testing.T) {
			r := newRig(t, sector)
			a, b := r.newCopy(testDisk, 0), r.newCopy(50*mib+3*int64(sector), 1)
			r.assemble(a, b)
			failsWith(t, r.Assemble(t.Context(), a.Leg), unix.EBUSY)
			r.has("safe_mode_delay", "0.000")
			r.has("serialize_policy", "1")
			r.has("../queue/logical_block_size", fmt.Sprint(sector))
			r.has(b.attribute("state"), "in_sync,write_mostly")
			if s := r.status(); s.Size != testSize || s.Slots != 2 || r.member(b).Room != 49*mib {
				t.Errorf("the status is %+v", s)
			}
			r.write(0, 1)
			r.write(testSize-blockSize, 2)
			if a.superblock().Clean {
				t.Error("an array that is being written looks stopped")
			}
			r.stop()
			r.stop()
			_, err := r.Status()
			failsWith(t, err, ErrNotRunning)
			for _, c := range []*testCopy{a, b} {
				c.holds(0, 1)
				c.holds(testSize-blockSize, 2)
			}
			if sa, sb := a.superblock(), b.superblock(); !sa.SameStop(sb) || sa.DiskID != 1 || sb.DiskID != 2 {
				t.Fatalf("after an orderly stop: %+v and %+v", sa, sb)
			}

			a.Remote, b.Remote = true, false // the other node coordinates
			r.assemble(b, a)
			r.has(a.attribute("state"), "in_sync,write_mostly")
			r.has(b.attribute("state"), "in_sync")
			r.write(0, 3)
			r.remove(a)
			r.write(0, 4)
			r.recover(a, ByBitmap)
			a.holds(0, 4)
		})
	}
}

func TestAssembleRefusesWrongCopies(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	ctx := t.Context()
	spare := r.newCopy(testDisk, Spare)
	r.remove(b)
	failsWith(t, r.Assemble(ctx, b.Leg), fs.ErrExist)
	r.write(0, 1)
	r.stop()
	refused(t, r.Assemble(ctx, a.Leg, b.Leg), "left out "+b.Path)
	refused(t, r.Assemble(ctx, spare.Leg), "incomplete")
	refused(t, ArrayOf("w").Assemble(ctx, a.Leg), "another volume")
	withFile(t, spare.Path, func(f *os.File) error { return Erase(f, testDisk) })
	failsWith(t, r.Assemble(ctx, spare.Leg), ErrNoMetadata)
	if left, err := Arrays(); len(left) > 0 || err != nil {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestLeftoversAreListedAndStopped(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	half, foreign := ArrayOf("half"), Array("md_other")
	must(t, writeAttribute(newArrayParameter, string(half)))
	must(t, writeAttribute(newArrayParameter, string(foreign)))
	found, err := Arrays()
	if len(found) != 2 || !slices.Contains(found, half) || !slices.Contains(found, r.Array) {
		t.Errorf("found %v: %v", found, err)
	}
	must(t, half.Stop(t.Context()))
	must(t, foreign.Stop(t.Context()))

	r.write(0, 1)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	withFile(t, r.Path(), func(*os.File) error {
		failsWith(t, r.Stop(ended), unix.EBUSY)
		return nil
	})
	r.write(0, 2)
	a.die()
	b.die()
	r.stop()
	if a.superblock().Clean || b.superblock().Clean {
		t.Error("a copy shows an orderly stop")
	}
}

// A mark on the bare disk, of which md knows nothing, shows whether a recovery has overwritten its chunk.
func TestRecoveryByBitmapAndInFull(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	const mark = 20 * mib
	r.remove(b)
	r.remove(b)
	failsWith(t, r.Remove(t.Context(), a.Path), ErrLastMember)
	r.write(0, 1)
	must(t, write(b.disk.Path, mark, 9))
	r.stop()
	r.assemble(a)
	r.recover(b, ByBitmap)
	b.holds(0, 1)
	b.holds(mark, 9)

	r.remove(b)
	must(t, r.SetResyncLimit(64<<10))
	must(t, r.Add(b.Leg, InFull))
	watch := r.watch(b)
	eventually.True(t, "a recovery", func() bool { return r.status().Action == Recovering })
	r.write(mib, 2)
	if s := b.superblock(); s.InSync || r.member(b).State != Behind || !watch.InUse() {
		t.Errorf("during the recovery: %+v, %+v", s, r.status())
	}
	failsWith(t, r.Grow(testSize+mib), ErrUnsettled)
	r.stop()
	refused(t, r.Assemble(t.Context(), b.Leg), "incomplete")
	r.assemble(a)
	r.recover(b, InFull)
	b.holds(mark, 0)
	r.check(whole, CheckResult{Complete: true})
}

func TestAddRefusesWrongCopies(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	c := r.newCopy(testDisk, Spare)
	refused(t, r.Add(c.Leg, InFull), "slots are taken")
	must(t, r.Fail(b.Path))
	failsWith(t, r.Add(c.Leg, InFull), ErrUnsettled)
	r.remove(b)
	failsWith(t, r.Add(a.Leg, InFull), unix.EBUSY)
	withFile(t, c.Path, func(f *os.File) error {
		return Format(f, Copy{VolumeID: "w", DiskSize: testDisk, Size: testSize})
	})
	refused(t, r.Add(c.Leg, InFull), "another volume")
	r.sector = 4096
	refused(t, r.Add(r.newCopy(testDisk, Spare).Leg, InFull), "sectors of 4096")
	if !a.superblock().InSync || !c.superblock().InSync {
		t.Error("a refused copy was changed")
	}
}

func TestStaleCopyStopsClaimingToBeInSync(t *testing.T) {
	d := formatted(t, 1)
	raw, err := readRaw(d, testDisk)
	must(t, err)
	must(t, raw.writeForRecovery(d, 5, ByBitmap))
	dirty, err := ReadDirty(d, testDisk)
	if s := d.superblock(t); s.InSync || s.Slot != 1 || s.Number != 5 || !slices.Equal(dirty, []Range{whole}) {
		t.Errorf("the copy says %+v, and %v is dirty: %v", s, dirty, err)
	}
}

// A write and its bit have reached only the old coordinator's copy when its node fails.
func TestReturningCopyBringsItsBitmap(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	r.write(0, 1)
	r.remove(b)
	r.write(20*mib, 2)
	a.die()
	r.stop()
	a.heal()
	withFile(t, a.disk.Path, func(f *os.File) error {
		dirty, err := ReadDirty(f, testDisk)
		if !slices.Contains(dirty, Range{20 * mib, 4 * mib}) {
			t.Errorf("dirty: %v", dirty)
		}
		return err
	})
	must(t, write(a.disk.Path, 12*mib, 9))
	must(t, r.Assemble(t.Context(), b.Leg))
	r.recover(a, ByBitmap)
	a.holds(20*mib, 0)
	a.holds(12*mib, 9)
}

func TestThirdCopyReplacesAWorkingOne(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	c := r.newCopy(2*testDisk, Spare)
	r.write(0, 1)
	must(t, r.SetSlots(3))
	r.recover(c, InFull)
	r.write(mib, 2)
	refused(t, r.SetSlots(2), "3 members")

	// The bitmap serves two absent copies, one after the other.
	r.remove(b)
	r.remove(c)
	r.write(20*mib, 3)
	r.recover(c, ByBitmap)
	r.recover(b, ByBitmap)
	b.holds(20*mib, 3)

	r.remove(a)
	must(t, r.SetSlots(2))
	r.write(2*mib, 4)
	r.stop()
	if sb, sc := b.superblock(), c.superblock(); !sb.SameStop(sc) {
		t.Fatalf("%+v and %+v", sb, sc)
	}
	r.assemble(b, c)
	r.has("degraded", "0")
	c.holds(0, 1)
	r.check(whole, CheckResult{Complete: true})
}

func TestWatchAnswersWhileIOIsHeld(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	watchA, watchB := r.watch(a), r.watch(b)
	if allocations := testing.AllocsPerRun(10, func() { watchB.InUse() }); allocations > 0 {
		t.Errorf("InUse allocates %v times", allocations)
	}
	// The first write makes md write the superblocks, and it keeps its lock until they are answered.
	b.mapper("suspend", "--nolockfs")
	written := make(chan error, 1)
	go func() { written <- write(r.Path(), 0, 1) }()
	eventually.True(t, "a held write", func() bool {
		state, _ := r.get("array_state")
		return state == "write-pending"
	})
	if !watchB.InUse() || r.member(b).State != InSync {
		t.Error("a slow member counts as failed")
	}
	must(t, r.SetResyncLimit(mib))
	must(t, r.Fail(b.Path))
	if watchB.InUse() || !watchA.InUse() || r.member(b).State != Failed || len(written) > 0 {
		t.Errorf("after Fail: %+v", r.status())
	}
	b.mapper("resume")
	must(t, <-written)
	r.remove(b)
	r.recover(b, ByBitmap)
	if watchB.InUse() || !r.watch(b).InUse() {
		t.Error("a watch must end with its member")
	}

	watchB = r.watch(b)
	b.die()
	r.write(0, 2)
	if watchB.InUse() {
		t.Error("a member that has missed a write is in use")
	}
	r.remove(b)
	r.stop()
	if watchA.InUse() {
		t.Error("the member of a stopped array is in use")
	}
}

func TestDrainWaitsForAnAdmittedWrite(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	must(t, r.set("bitmap/time_base", "600")) // so that the held write needs no write of the bitmap
	r.write(0, 1)
	b.mapper("suspend", "--nolockfs")
	written, drained := make(chan error, 1), make(chan error, 1)
	go func() { written <- write(r.Path(), 0, 2) }()
	eventually.True(t, "a write on one leg", func() bool {
		block, err := read(a.disk.Path, 0)
		return err == nil && block[0] == 2
	})
	go func() { drained <- r.Drain() }()
	select {
	case err := <-drained:
		t.Fatalf("Drain has returned during the write: %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	b.mapper("resume")
	must(t, <-drained)
	b.holds(0, 2)
	must(t, <-written)
	r.has("suspend_hi", "0")
	r.write(0, 3)
}

// The copies have equal event counts, so only the bits can make md recover the second.
func TestRepairedBitmapCoversEverything(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newRig(t, 512)
	a, b := r.newCopy(testDisk, 0), r.newCopy(testDisk, 1)
	must(t, write(a.disk.Path, 20*mib, 9))
	a.rot(metadataOffset(testDisk))
	withFile(t, a.Path, func(f *os.File) error { return RepairBitmap(f, testDisk) })
	r.assemble(a)
	r.recover(b, ByBitmap)
	b.holds(20*mib, 9)
}

func TestLongListOfBadBlocksIsCutOff(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newRig(t, 512)
	a := r.newCopy(1<<30, 0)
	r.assemble(a)
	for i := range 500 {
		if i == 100 && r.member(a).MoreBadBlocks {
			t.Error("a short list counts as cut off")
		}
		must(t, r.set(a.attribute("bad_blocks"), fmt.Sprint(1000000+16*i, " 8")))
	}
	if m := r.member(a); m.MoreBadBlocks != (len(m.BadBlocks) < 500) {
		t.Errorf("%d ranges are listed, and MoreBadBlocks is %v", len(m.BadBlocks), m.MoreBadBlocks)
	}
}

func TestResyncCanPauseBelowAnEarlierCheck(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, _, _ := newMirror(t)
	r.check(Range{16 * mib, mib}, CheckResult{Complete: true})
	must(t, r.restartUntil(layout.Span(mib, mib+blockSize)))
	r.has("sync_max", fmt.Sprint(mib/sectorSize))
}

func TestGrow(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newRig(t, 512)
	a, b := r.newCopy(41*mib, 0), r.newCopy(65*mib, 1)
	r.assemble(a, b)
	must(t, write(b.disk.Path, 39*mib, 9))
	refused(t, r.Grow(41*mib), "there is room for")
	must(t, r.Grow(40*mib))
	must(t, r.Grow(testSize))
	r.check(Range{0, 40 * mib}, CheckResult{Complete: true})

	// The smaller disk grows too.
	r.remove(a)
	r.write(0, 1)
	backing, err := os.ReadFile(sysBlock + strings.TrimPrefix(a.disk.Path, "/dev/") + "/loop/backing_file")
	must(t, err)
	must(t, os.Truncate(strings.TrimSpace(string(backing)), 80*mib))
	must(t, a.disk.Grow())
	withFile(t, a.disk.Path, func(f *os.File) error { return CopyMetadata(f, a.diskSize, 80*mib) })
	withFile(t, a.disk.Path, func(f *os.File) error { return Erase(f, a.diskSize) })
	a.diskSize = 80 * mib
	a.heal()
	r.recover(a, ByBitmap)
	must(t, r.Grow(64*mib))
	r.write(64*mib-blockSize, 2)
	r.settle()
	r.stop()
	a.holds(0, 1)
	a.holds(64*mib-blockSize, 2)
	if sa, sb := a.superblock(), b.superblock(); !sa.SameStop(sb) || sa.Size != 64*mib {
		t.Errorf("%+v and %+v", sa, sb)
	}
}

// The bitmap has many pages here, and the last write needs a bit in the last of them.
func TestLargeArray(t *testing.T) {
	loopdev.NeedsDirect(t)
	const diskSize = 6 << 40
	r := newRig(t, 4096)
	a, b := r.newCopy(diskSize, 0), r.newCopy(diskSize, 1)
	size := Room(diskSize)
	for slot, c := range []*testCopy{a, b} {
		withFile(t, c.Path, func(f *os.File) error {
			return Format(f, Copy{VolumeID: "v", DiskID: 1, DiskSize: diskSize, Size: size, Slot: slot})
		})
	}
	r.assemble(a, b)
	r.remove(b)
	r.write(size-blockSize, 1)
	r.recover(b, ByBitmap)
	b.holds(size-blockSize, 1)
}

func TestCheckFindsDifferencesAndRepairsUnreadableSectors(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, b := newMirror(t)
	r.write(mib, 1)
	r.write(2*mib, 2)
	a.rot(mib)
	b.rot(2 * mib)
	first := Range{0, 4 * mib}
	r.check(first, CheckResult{Complete: true, Different: 2 * CheckUnit})
	r.check(first, CheckResult{Complete: true})
	holds(t, a.Path, mib, 1)
	holds(t, b.Path, 2*mib, 2)

	a.rot(3 * mib)
	b.rot(3*mib + blockSize)
	for _, unreadable := range []Range{whole, first, {3 * mib, CheckUnit}, {0, 3*mib + CheckUnit}} {
		r.check(unreadable, CheckResult{})
	}
	r.check(Range{3*mib + CheckUnit, mib}, CheckResult{Complete: true})
	a.heal()
	b.heal()

	must(t, write(b.disk.Path, 20*mib, 9))
	r.check(whole, CheckResult{Complete: true, Different: CheckUnit})
	r.check(Range{20 * mib, CheckUnit}, CheckResult{Complete: true, Different: CheckUnit})
	r.check(Range{20*mib - CheckUnit, CheckUnit}, CheckResult{Complete: true})
	r.check(Range{24 * mib, 8 * mib}, CheckResult{Complete: true})
	b.holds(20*mib, 9)

	r.settle()
	_, err := r.Check(t.Context(), Range{mib, testSize})
	refused(t, err, "not a range")
	must(t, r.SetResyncLimit(64<<10))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = r.Check(ended, whole)
	failsWith(t, err, context.Canceled)
	r.remove(b)
	r.settle()
	_, err = r.Check(t.Context(), whole)
	failsWith(t, err, ErrCannotCheck)
}

func TestManyUnreadableSectorsCostNoCopy(t *testing.T) {
	loopdev.NeedsDirect(t)
	r, a, _ := newMirror(t)
	var offsets []int64
	for i := range int64(24) {
		offsets = append(offsets, i*mib)
		r.write(i*mib, 1)
	}
	a.rot(offsets...)
	for _, offset := range offsets {
		holds(t, r.Path(), offset, 1)
		holds(t, a.Path, offset, 1)
	}
	if m := r.member(a); m.State != InSync || len(m.BadBlocks) > 0 {
		t.Errorf("the member is %+v", m)
	}
}

func TestUnreadableSectorOfTheLastCopyFailsOnlyThatBlock(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newRig(t, 4096)
	a, b := r.newCopy(testDisk, 0), r.newCopy(testDisk, Spare)
	r.assemble(a)
	r.write(mib+blockSize, 1)
	a.rot(mib)
	r.recover(b, InFull)
	bad := []Range{{mib, blockSize}}
	for _, c := range []*testCopy{a, b} {
		if s, m := c.superblock(), r.member(c); !slices.Equal(s.BadBlocks, bad) || !slices.Equal(m.BadBlocks, bad) {
			t.Errorf("bad blocks: %v on the disk, %v in the kernel", s.BadBlocks, m.BadBlocks)
		}
	}
	r.stop()
	r.assemble(b)
	_, err := read(r.Path(), mib)
	failsWith(t, err, unix.EIO)
	holds(t, r.Path(), mib+blockSize, 1)
	r.write(mib, 2)
	eventually.True(t, "a shorter list", func() bool { return len(r.member(b).BadBlocks) == 0 })
	holds(t, r.Path(), mib, 2)
	must(t, r.WriteSuperblocks())
	if s := b.superblock(); len(s.BadBlocks) > 0 {
		t.Errorf("the log still has %v", s.BadBlocks)
	}
}

func TestArrayStartsWritableDespiteTheModuleParameter(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newRig(t, 512)
	const parameter = "/sys/module/md_mod/parameters/start_ro"
	must(t, writeAttribute(parameter, "1"))
	defer writeAttribute(parameter, "0")
	r.assemble(r.newCopy(testDisk, 0))
	if state, err := r.get("array_state"); state != "clean" && state != "active" {
		t.Errorf("the array is %q: %v", state, err)
	}
}
