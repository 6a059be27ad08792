package coordinator_test

import (
	"bytes"
	"errors"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

func noProgress(coordinator.DefragmentProgress) {}

// crowd writes every fifth block of r, each as an extent of its own, to the image and to want.
func (o *attachedImage) crowd(t *testing.T, r layout.Range, want []byte) {
	t.Helper()
	o.v.withUnit(fsBlock)
	for off := r.Off; off < r.End(); off += 5 * fsBlock {
		o.write(t, pattern(fsBlock, 2), off)
		copy(want[off:], pattern(fsBlock, 2))
	}
	o.v.withUnit(defaultUnit)
}

// Of four MiB, the first is crowded by a snapshot, the second is in one piece, the third is crowded by
// unwritten blocks in its first half, and the last is a hole.
func TestCrowdedRegionsAreRewritten(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		o, want, shared := v.image(t, "a", 4*mib), make([]byte, 4*mib), int64(0)
		o.write(t, pattern(2*mib, 1), 0)
		copy(want, pattern(2*mib, 1))
		o.crowd(t, layout.Range{Off: 2 * mib, Len: mib / 2}, want)
		if v.FS() == filesystem.XFS {
			v.takeSnapshot(t, "s1", "a")
			o.crowd(t, layout.Range{Len: mib}, want)
			v.takeSnapshot(t, "s2", "a")
			shared = mib + 26*fsBlock
			if m, err := v.Parts().Defragmenter.Defragment(ctx, "n1", "a", noProgress); err != nil || !m.Crowded ||
				m.WouldTake != shared {
				t.Errorf("without unsharing: %+v, %v", m, err)
			}
		}
		o.grantedAll(t)
		m, err := v.Parts().Defragmenter.DefragmentShared(ctx, "n1", "a", noProgress)
		if err != nil || m.Now > 4 || m.Crowded || m.Taken != shared {
			t.Errorf("%+v, %v", m, err)
		}
		l := o.grantedAll(t)
		if l.Bytes(layout.Hole) != 3*mib/2 || shared > 0 && l.Bytes(layout.Shared) != mib {
			t.Errorf("more than what was crowded has been rewritten: %v", l.Extents())
		}
		if !bytes.Equal(o.read(t, 0, 4*mib), want) || !bytes.Equal(alignedRead(t, v.dev, l, 0, fsBlock), want[:fsBlock]) {
			t.Error("the image, or a block that is granted, has another content")
		}
		if shared > 0 && !bytes.Equal(v.content(t, "s2", "a", 4*mib), want) {
			t.Error("SnapshotFixed: the snapshot changed")
		}
	})
}

func TestRewritingStopsBeforeTheVolumeIsFull(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	o, want := v.image(t, "a", 16*mib), make([]byte, 16*mib)
	o.crowd(t, layout.Range{Len: mib / 4}, want)
	o.crowd(t, layout.Range{Off: 8 * mib, Len: mib / 4}, want)
	v.takeSnapshot(t, "s", "a")
	space, err := v.Space(ctx)
	filler := protocol.CreateOptions{Size: (space.Free - space.Size/20 - 4*mib) &^ (mib - 1), Thick: true}
	if err = errors.Join(err, v.Create(ctx, v.meta(), "filler", filler)); err != nil {
		t.Fatal(err)
	}
	defragmenter := v.Parts().Defragmenter
	if m, err := defragmenter.DefragmentShared(ctx, "n1", "a", noProgress); !errors.Is(err, coordinator.ErrNoSpace) ||
		m.Moved != 0 {
		t.Errorf("%+v, %v", m, err)
	}
	if !bytes.Equal(o.read(t, 0, 16*mib), want) {
		t.Error("the content is another one")
	}
}

// Each window that is examined makes one report.
func TestDefragmentSkipsHoles(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		const size, far = 1 << 40, 1<<39 + 100*mib
		o, want := v.image(t, "a", size), make([]byte, mib)
		o.write(t, pattern(fsBlock, 1), 0)
		v.withUnit(fsBlock)
		for off := int64(0); off < mib; off += 5 * fsBlock {
			o.write(t, pattern(fsBlock, 2), far+off)
			copy(want[off:], pattern(fsBlock, 2))
		}
		v.withUnit(defaultUnit)
		reports := 0
		count := func(coordinator.DefragmentProgress) { reports++ }
		m, err := v.Parts().Defragmenter.DefragmentShared(ctx, "n1", "a", count)
		if err != nil || m.Now > 4 || m.Moved < mib || m.Looked != size || reports > 8 {
			t.Errorf("%+v after %d reports: %v", m, reports, err)
		}
		wantBytes(t, "the rewritten region", o.read(t, far, mib), want)
	})
}
