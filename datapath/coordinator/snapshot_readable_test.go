package coordinator_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

func TestSnapshotRevokesOnlyWriteAccess(t *testing.T) {
	t.Parallel()
	const size = 4*mib + 512 // with a partial last page
	v := earlyVolume(t)
	a := v.image(t, "a", size)
	a.write(t, pattern(mib+4096, 1), 0) // followed by unwritten blocks and a hole
	a.write(t, pattern(512, 2), 4*mib)
	content, before := a.read(t, 0, size), a.grantedAll(t)
	if before.Bytes(layout.Unwritten) == 0 || before.Bytes(layout.Hole) == 0 || before.Bytes(layout.Written) == 0 {
		t.Fatal("the image lacks a kind of extent:", before.Extents())
	}
	v.takeSnapshot(t, "s", "a")
	if got, want := a.layout().Extents(), before.Share().Extents(); !slices.Equal(got, want) || a.waits() != 0 {
		t.Fatalf("after the snapshot the holder has %v, want %v", got, want)
	}
	if !bytes.Equal(alignedRead(t, v.dev, a.layout(), 0, mib), content[:mib]) {
		t.Error("what is granted is not the image's data")
	}
	for name, off := range map[string]int64{
		"data": 0, "unwritten blocks": mib + 128<<10, "a hole": 3 * mib, "the last page": 4 * mib,
	} {
		a.write(t, pattern(int(min(4096, size-off)), 3), off)
		if e, _ := a.layout().At(off); e.State != layout.Withheld {
			t.Errorf("ReadsStayGranted: after a write to %s the holder still has %v", name, e)
		}
	}
	if e, _ := a.layout().At(2 * mib); e.State != layout.Hole {
		t.Errorf("a region that was not written is %v", e)
	}
	if len(v.unfinished(t)) != 1 || !bytes.Equal(v.readWhole(t, protocol.SnapshotPath("s", "a")), content) {
		t.Error("the snapshot is finished, or is not the image at its instant")
	}
}

// releasedHolder ignores KeepReadable, as release 0.7 does.
type releasedHolder struct{ *holder }

func (h releasedHolder) Publish(g protocol.Grant) {
	g.KeepReadable = false
	h.holder.Publish(g)
}

func TestUnfinishedSnapshotAllowsGrantsForReading(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	a, content := v.halfWritten(t, "a")
	old := &attachedImage{holder: &holder{}, v: v}
	g, id, err := v.Attach(ctx, "n2", "a", releasedHolder{old.holder})
	must(t, err)
	defer v.Detach(ctx, g.Call, id)
	old.call = g.Call
	old.view, err = protocol.NewView(g)
	must(t, err)
	old.grantedAll(t)

	v.takeSnapshot(t, "s", "a")
	if !old.layout().Is(protocol.Everywhere, isWithheld) {
		t.Fatal("a holder that ignores the flag has", old.layout().Extents())
	}
	if l := old.grantedAll(t); !bytes.Equal(alignedRead(t, v.dev, l, 0, mib), content[:mib]) ||
		l.Bytes(layout.Written) != 0 {
		t.Fatal("it is granted", l.Extents())
	}
	a.write(t, pattern(4096, 2), 0)
	if l := v.attach(t, "a").grantedAll(t); l.Bytes(layout.Shared) != mib || len(v.unfinished(t)) != 1 {
		t.Fatal("a later holder is granted", l.Extents())
	}

	must(t, v.AwaitSnapshots(ctx))
	remote := a.call
	remote.Once.Node = "n1"
	eventually.True(t, "write access to the block that the snapshot does not share", func() bool {
		must(t, v.Write(ctx, remote, pattern(4096, 3), 0, false))
		return a.layout().Is(layout.Range{Len: 4096}, layout.State.Writable)
	})
}

func TestFailedSnapshotAndWithholdLeaveNoReadAccess(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	a, _ := v.halfWritten(t, "a")
	a.grantedAll(t)
	a.refuses(unix.EBUSY)
	if _, err := v.Snapshot(ctx, v.meta(), "failed", []string{"a"}); !errors.Is(err, coordinator.ErrRecall) {
		t.Fatal(err)
	}
	a.refuses(nil)
	v.takeSnapshot(t, "first", "a")
	if !a.layout().Is(protocol.Everywhere, isWithheld) {
		t.Error("after a failed recall the holder has", a.layout().Extents())
	}
	a.grantedAll(t)
	v.takeSnapshot(t, "second", "a")
	must(t, v.Withhold(ctx))
	v.takeSnapshot(t, "third", "a")
	if !a.layout().Is(protocol.Everywhere, isWithheld) {
		t.Error("after Withhold the holder has", a.layout().Extents())
	}
}
