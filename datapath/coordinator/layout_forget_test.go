package coordinator_test

import (
	"runtime"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// Two images in which shared and unshared blocks alternate need several times the limit.
func TestLayoutsKeepTheirLimit(t *testing.T) { // not parallel: the limit is that of the process
	const size, limit, step = 8 * mib, 16 << 10, 16 << 10
	v := scratch(t, filesystem.XFS).withUnit(4096)
	content := pattern(size, 1)
	images := []*attachedImage{v.image(t, "a", size), v.image(t, "b", size)}
	for _, o := range images {
		o.write(t, content, 0)
	}
	v.takeSnapshot(t, "s", "a", "b")
	defer coordinator.LimitLayouts(coordinator.MaxLayoutMemory)
	kept := coordinator.LimitLayouts(limit)
	for off := int64(0); off < size; off += step {
		copy(content[off:], pattern(4096, 2))
		for _, o := range images {
			o.write(t, pattern(4096, 2), off)
		}
	}
	eventually.True(t, "the layouts keep their limit", func() bool {
		runtime.GC() // frees the images of other tests
		return kept()
	})
	for _, o := range images {
		l, err := v.Layout(o.call)
		must(t, err)
		if l.Bytes(layout.Withheld) == 0 {
			t.Errorf("nothing of %d extents is forgotten", l.Len())
		}
		wantBytes(t, "the image", o.read(t, 0, size), content)
		granted := o.grantedAll(t)
		for e := range granted.All() {
			wantBytes(t, "a granted extent", alignedRead(t, v.dev, granted, e.FileOff, e.Len), content[e.FileOff:e.End()])
		}
	}
}

func TestForgottenLayout(t *testing.T) {
	eachFileSystem(t, func(t *testing.T, v *volume) {
		a, content := v.halfWritten(t, "a")
		v.ForgetLayout(a.call, layout.Range{Len: 2 * mib})
		for off, want := range map[int64]bool{0: true, mib: false} {
			if mapped, n, err := v.Mapped(ctx, a.call, off); err != nil || mapped != want || n != mib {
				t.Errorf("at %d: mapped: %t, for %d bytes; %v", off, mapped, n, err)
			}
		}
		granted := a.grantedAll(t)
		wantBytes(t, "the granted blocks", alignedRead(t, v.dev, granted, 0, mib), content[:mib])
		if granted.Bytes(layout.Written) != 0 {
			t.Error("a forgotten range is granted for writing:", granted.Extents())
		}

		before := a.recalled()
		a.write(t, pattern(512, 2), 512)
		copy(content[512:], pattern(512, 2))
		if a.recalled() == before {
			t.Error("RecallBeforeDescribing: the write has recalled nothing")
		}
		if l := a.granted(t, 0); l.Bytes(layout.Written) != mib {
			t.Error("after a write the holder has", l.Extents())
		}
		wantBytes(t, "the image", a.read(t, 0, 2*mib), content)
	})
}

func TestForgottenLayoutKeepsAFailedWriteWithheld(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	a := v.image(t, "a", 2*mib)
	a.write(t, pattern(2*mib, 1), 0)
	failed := layout.Range{Off: protocol.Region + 4096, Len: 4096}
	v.RecordFailedWrite(a.call, failed)
	v.ForgetLayout(a.call, layout.Range{Len: 2 * mib})
	if granted := a.granted(t, 0); granted.Bytes(layout.Withheld) != mib {
		t.Error("the holder has", granted.Extents())
	}
	a.write(t, pattern(4096, 2), failed.End()) // commits, and describes the region
	v.ForgetLayout(a.call, layout.Range{Len: 2 * mib})
	if granted := a.grantedAll(t); granted.Bytes(layout.Withheld) != 0 {
		t.Error("after a commit the holder has", granted.Extents())
	}
}
