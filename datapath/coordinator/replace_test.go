package coordinator_test

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// closedImage makes an image with a pattern, and returns its ID.
func (v *volume) closedImage(t *testing.T, p string, size int64, seed byte) protocol.ImageID {
	t.Helper()
	v.writeAndClose(t, v.image(t, p, size), size, seed)
	return v.idOf(t, p)
}

func (v *volume) writeAndClose(t *testing.T, o *attachedImage, size int64, seed byte) {
	t.Helper()
	o.write(t, pattern(int(size), seed), 0)
	if err := v.Detach(ctx, o.call, o.id); err != nil {
		t.Fatal(err)
	}
}

func (v *volume) idOf(t *testing.T, p string) protocol.ImageID {
	t.Helper()
	s, err := v.Stat(ctx, p)
	if err != nil {
		t.Fatal(err)
	}
	return s.ID
}

// holds reports whether an image has that size and pattern.
func (v *volume) holds(t *testing.T, p string, size int64, seed byte) bool {
	t.Helper()
	o := v.attach(t, p)
	defer v.Detach(ctx, o.call, o.id)
	return o.layout().Size() == size && bytes.Equal(o.read(t, 0, mib), pattern(int(size), seed)[:mib])
}

// TestReplaceImageIsAtomic cuts the power at every step, and retries in the next term.
func TestReplaceImageIsAtomic(t *testing.T) {
	t.Parallel()
	eachSnapshotFormat(t, testReplaceImageIsAtomic)
}

func testReplaceImageIsAtomic(t *testing.T, copyBeforeWrite bool) {
	for cut, steps := 0, 0; cut <= steps; cut++ {
		v := scratch(t, filesystem.XFS).withFormat(copyBeforeWrite)
		old, fresh := v.closedImage(t, "d/a", mib, 1), v.closedImage(t, "new", 2*mib, 2)
		identity := protocol.AttributeChange{Name: coordinator.DiskAttribute}
		identity.Value = []byte(coordinator.DiskPrefix(old) + "x")
		if err := v.ChangeAttribute(ctx, v.meta(), "d/a", identity); err != nil {
			t.Fatal(err)
		}
		v.takeSnapshot(t, "s", "d/a")
		var reached atomic.Int64
		v.OnStep(func(string) {
			if int(reached.Add(1)) == cut {
				v.Shutdown()
			}
		})
		m := v.meta()
		m.Image = old
		err := v.ReplaceImage(ctx, m, "new", "d/a", "kept")
		if steps = max(steps, int(reached.Load())); steps == 0 || (err == nil) != (cut == 0) {
			t.Fatalf("cut at %d of %d: %v", cut, steps, err)
		}
		v.OnStep(nil)
		v.Shutdown()
		if err := v.Handover(ctx); err != nil {
			t.Fatal(err)
		}
		next := mountAt(t, v.dev, v.Epoch()+1).withFormat(copyBeforeWrite)
		last := byte(1) // the pattern that the old image has in the end
		if !next.holds(t, "d/a", 2*mib, 2) {
			if cut == 0 || !next.holds(t, "d/a", mib, 1) {
				t.Fatalf("cut at %d: the image is neither the old nor the new one", cut)
			}
			last = 3
			next.writeAndClose(t, next.attach(t, "d/a"), mib, last)
		}
		m.Epoch, m.Retry = next.Epoch(), true
		retry := func() error { return next.ReplaceImage(ctx, m, "new", "d/a", "kept") }
		err = errors.Join(retry(), retry())
		value, _ := next.Attribute(ctx, "d/a", coordinator.DiskAttribute)
		if err != nil || !next.holds(t, "d/a", 2*mib, 2) || string(value) != coordinator.DiskPrefix(fresh)+"x" {
			t.Fatalf("cut at %d, after the retry: identity %q, %v", cut, value, err)
		}
		if err := next.Revert(ctx, next.meta(), "kept", "d/a"); err != nil || !next.holds(t, "d/a", mib, last) {
			t.Fatalf("cut at %d: the snapshot lacks the last write: %v", cut, err)
		}
		if err := next.Revert(ctx, next.meta(), "s", "d/a"); err != nil || !next.holds(t, "d/a", mib, 1) {
			t.Fatalf("cut at %d: its snapshot is not its own any more: %v", cut, err)
		}
		next.expect(t, []string{"d/", "d/a"})
		next.Close(ctx)
	}
}

func TestReplaceImageTakesOnlyTheOneMeant(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	v.image(t, "open", mib)
	open, closed := v.idOf(t, "open"), v.closedImage(t, "closed", mib, 1)
	v.closedImage(t, "new", mib, 2)
	for _, c := range []struct {
		from, to string
		id       protocol.ImageID
		want     error
	}{
		{"new", "open", open, coordinator.ErrInUse},
		{"open", "closed", closed, coordinator.ErrInUse},
		{"new", "closed", open, coordinator.ErrNotFound},
		{"new", "closed", 0, coordinator.ErrExists},
		{"new", "gone", closed, coordinator.ErrNotFound},
		{"gone", "closed", closed, coordinator.ErrNotFound},
		{"new", "folder/gone", 0, nil},
	} {
		m := v.meta()
		m.Image = c.id
		if err := v.ReplaceImage(ctx, m, c.from, c.to, "kept"); !errors.Is(err, c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if !v.holds(t, "closed", mib, 1) || !v.holds(t, "folder/gone", mib, 2) {
		t.Error("an image has another content")
	}
	if all, err := v.SnapshotEntries(ctx); err != nil || len(all) > 0 {
		t.Errorf("nothing was replaced, but there are the snapshots %+v, %v", all, err)
	}
}
