package coordinator_test

import (
	"bytes"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// XFS takes writes of parts of blocks through the page cache once a file has shared blocks. What
// was acknowledged must be on the device all the same: other nodes read there.
func TestPartsOfBlocksMissThePageCache(t *testing.T) {
	t.Parallel()
	const size, tail = mib + 512, mib
	steps := map[string]func(o *attachedImage, off int64, p []byte) error{
		"write": func(o *attachedImage, off int64, p []byte) error { return o.v.Write(ctx, o.call, p, off, false) },
		"compare and write": func(o *attachedImage, off int64, p []byte) error {
			_, err := o.v.CompareAndWrite(ctx, o.call, pattern(len(p), 9), p, off, false)
			return err
		},
		"unmap": func(o *attachedImage, off int64, p []byte) error {
			clear(p)
			return o.v.Unmap(ctx, o.call, []layout.Range{{Off: off, Len: int64(len(p))}})
		},
	}
	for name, step := range steps {
		t.Run(name, func(t *testing.T) {
			v := scratch(t, filesystem.XFS)
			o := v.image(t, "a", size)
			o.write(t, pattern(size, 1), 0)
			if err := o.copyTo(o, 8192, layout.Range{Len: 4096}); err != nil {
				t.Fatal(err)
			}
			for _, off := range []int64{512, 65536 + 512, tail} {
				o.write(t, pattern(512, 9), off)
				p := pattern(512, 5)
				if err := step(o, off, p); err != nil {
					t.Fatal(err)
				}
				l := o.granted(t, off)
				if e, _ := l.At(off); e.State != layout.Hole && !bytes.Equal(alignedRead(t, v.dev, l, off, 512), p) {
					t.Errorf("at %d the device has something else", off)
				}
				if !bytes.Equal(o.read(t, off, 512), p) {
					t.Errorf("at %d the image has something else", off)
				}
			}
		})
	}
}

// TestPartsOfBlocksOfTheCoordinatorsNode writes a partial block locally to a file that may have the
// reflink flag. Acknowledged data must be on the device, where other nodes read it.
func TestPartsOfBlocksOfTheCoordinatorsNode(t *testing.T) {
	t.Parallel()
	for name, share := range map[string]func(v *volume, a, b *attachedImage) error{
		"nothing":             func(*volume, *attachedImage, *attachedImage) error { return nil },
		"clone without data":  func(v *volume, _, _ *attachedImage) error { return v.Clone(ctx, v.meta(), "b", "c") },
		"copy from it":        func(_ *volume, a, b *attachedImage) error { return b.copyTo(a, 0, layout.Range{Len: 4096}) },
		"copy to it":          func(_ *volume, a, b *attachedImage) error { return a.copyTo(b, 0, layout.Range{Len: 4096}) },
		"copy within it":      func(_ *volume, _, b *attachedImage) error { return b.copyTo(b, 0, layout.Range{Off: mib, Len: 4096}) },
		"defragment":          func(v *volume, _, _ *attachedImage) error { return defragmented(v, "b") },
		"clone, then deleted": func(v *volume, _, _ *attachedImage) error { return cloneAndDelete(v, "b") },
	} {
		t.Run(name, func(t *testing.T) {
			v := scratch(t, filesystem.XFS)
			a := v.image(t, "a", mib)
			a.write(t, pattern(mib, 1), 0)
			b := v.image(t, "b", 16*mib)
			l := v.attachLocal(t, "b")
			if name == "defragment" {
				for i := range int64(16) {
					b.write(t, pattern(mib, 2), (i*7%16)*mib)
				}
			}
			if err := share(v, a, b); err != nil {
				t.Fatal(err)
			}
			l.write(t, pattern(8192, 3), 8*mib)
			granted := b.granted(t, 8*mib)
			l.write(t, pattern(512, 4), 8*mib+512)
			if !bytes.Equal(alignedRead(t, v.dev, granted, 8*mib+512, 512), pattern(512, 4)) && b.recalled() == 0 {
				t.Error("the device has something else")
			}
			if !bytes.Equal(alignedRead(t, v.dev, b.granted(t, 8*mib), 8*mib+512, 512), pattern(512, 4)) {
				t.Error("the device has something else after a new grant")
			}
		})
	}
}

func defragmented(v *volume, path string) error {
	_, err := v.Parts().Defragmenter.Defragment(ctx, "n1", path, func(coordinator.DefragmentProgress) {})
	return err
}

func cloneAndDelete(v *volume, path string) error {
	if err := v.Clone(ctx, v.meta(), path, "c"); err != nil {
		return err
	}
	return v.Delete(ctx, v.meta(), "c")
}

// TestRefusedCloneLeavesTheImage: a file system that shares no blocks has shared none.
func TestRefusedCloneLeavesTheImage(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.Ext4)
	if err := v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: mib, Eager: true}); err != nil {
		t.Fatal(err)
	}
	l := v.attachLocal(t, "a")
	if err := v.Clone(ctx, v.meta(), "a", "b"); err == nil {
		t.Fatal("cloned")
	}
	if got := l.layout(); !got.Is(layout.Range{Len: mib}, layout.State.Writable) || l.way.Unit() != 512 {
		t.Errorf("writes are in units of %d by %v", l.way.Unit(), got.Extents())
	}
}
