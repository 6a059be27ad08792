package coordinator_test

import (
	"bytes"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

const smallLayoutTarget = 4 << 10

func compactingVolume(t *testing.T) *volume {
	o := coordinator.Options{Epoch: 1}.FinishingOnDemand().CompactingAbove(smallLayoutTarget)
	return mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o).withUnit(4096)
}

func TestHalfSharedLayoutIsCompacted(t *testing.T) {
	t.Parallel()
	v := compactingVolume(t)
	a := v.image(t, "a", 4*mib)
	old := pattern(4*mib, 1)
	a.write(t, old[:3*mib], 0)
	clear(old[3*mib:])
	a.grantedAll(t)
	v.takeSnapshot(t, "s", "a")
	want := bytes.Clone(old)
	for round := range byte(2) { // the second overwrites blocks that only count as shared
		for off := int64(0); off < 2*mib; off += 8192 { // 512 runs, or 16 KiB
			a.write(t, pattern(4096, 2+round), off)
			copy(want[off:], pattern(4096, 2+round))
		}
	}
	var l *layout.Layout
	eventually.True(t, "a small layout", func() bool {
		l, _ = v.Layout(a.call)
		return l.Memory() <= 2*smallLayoutTarget
	})
	if l.Bytes(layout.Hole) != mib || !a.layout().Is(layout.Range{Off: 2 * mib, Len: mib}, isShared) {
		t.Errorf("a hole or a read grant is lost: %v, and the holder has %v", l.Extents(), a.layout().Extents())
	}
	if !bytes.Equal(a.read(t, 0, 4*mib), want) || !bytes.Equal(v.readWhole(t, protocol.SnapshotPath("s", "a")), old) {
		t.Error("the image or its snapshot is wrong")
	}
}

func TestRecordOfGrantsIsCompacted(t *testing.T) {
	t.Parallel()
	v := compactingVolume(t)
	a := v.image(t, "a", 1024*mib)
	must(t, v.GrantByExtents(a.call))
	for off := int64(0); off < 1024*mib; off += 2 * mib { // recalls every other region, and changes no extent
		_, err := v.CompareAndWrite(ctx, a.call, pattern(512, 1), pattern(512, 2), off, false)
		must(t, err)
	}
	eventually.True(t, "a small record", func() bool { return v.GrantRecordMemory(a.call) <= 2*smallLayoutTarget })
	eventually.True(t, "the recall of all regions", func() bool { return a.layout().Is(protocol.Everywhere, isWithheld) })
}

// A holder that has forgotten a range may still have I/O in flight there.
func TestRegrantTakesNothingBack(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	a, content := v.halfWritten(t, "a")
	whole := layout.Range{Len: 2 * mib}
	forget := func() {
		a.mu.Lock()
		a.view = a.view.Forget(whole)
		a.mu.Unlock()
		must(t, v.Regrant(ctx, a.call, a.id, whole))
	}
	a.grantedAll(t)
	forget()
	if !bytes.Equal(alignedRead(t, v.dev, a.grantedAll(t), 0, mib), content[:mib]) {
		t.Error("what is granted again is not the image's data")
	}
	forget()
	before := a.recalled()
	if must(t, v.Unmap(ctx, a.call, ranges(0, 4096))); a.recalled() == before {
		t.Error("RecallBeforeChange: a forgotten range was not recalled")
	}
}
