package coordinator_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// TestCompareAndWriteKeepsItsRange checks that no holder gets the range until it is idle, and that
// a second call recalls nothing. A remote holder loses the whole region.
func TestCompareAndWriteKeepsItsRange(t *testing.T) {
	t.Parallel()
	for _, fs := range fileSystems {
		v := mountWith(t, format(t, fs, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1, Quiet: time.Hour})
		other := v.image(t, "a", 4*mib)
		other.write(t, pattern(8192, 1), 0)
		near := v.attachLocal(t, "a")
		swap := func(from, to byte) {
			t.Helper()
			at, err := v.CompareAndWrite(ctx, other.call, pattern(512, from), pattern(512, to), 4608, false)
			if err != nil || at >= 0 {
				t.Fatal(at, err)
			}
		}
		near.write(t, pattern(512, 2), 4608)
		other.granted(t, 4608)
		swap(2, 3)
		late := v.attachLocal(t, "a")
		kept := layout.Range{Off: 4096, Len: 4096}
		for i, l := range []*localNode{near, late} {
			if l := l.layout(); !l.Is(kept, isWithheld) || l.Bytes(layout.Withheld) != kept.Len {
				t.Fatalf("holder %d: %v", i, l.Extents())
			}
		}
		if l := other.layout(); !l.Is(protocol.Regions(kept), isWithheld) || l.Bytes(layout.Withheld) != protocol.Region {
			t.Fatalf("the other node: %v", l.Extents())
		}
		nears, others := near.recalled(), other.recalled()
		swap(3, 4)
		if near.recalled() != nears || other.recalled() != others {
			t.Error("recalled what no holder had")
		}
		if !bytes.Equal(near.read(t, 4608, 512), pattern(512, 4)) {
			t.Error("ReadAfterWrite")
		}
		v.SkipQuiet(other.call, kept)
		eventually.True(t, "the quiet", func() bool { return near.layout().Is(kept, layout.State.Writable) })
		if l := other.granted(t, 4608); !l.Is(kept, layout.State.Writable) || !bytes.Equal(alignedRead(t, v.dev, l, 4608, 512), pattern(512, 4)) {
			t.Errorf("after the quiet: %v", l.Extents())
		}
		if near.recalled() != nears || other.recalled() != others {
			t.Error("recalled to grant more")
		}
		swap(4, 5)
		if near.recalled() != nears+1 || other.recalled() != others+1 {
			t.Error("not recalled again")
		}
	}
}

func TestKeptRangeIsReleasedAfterTheQuiet(t *testing.T) {
	const quiet = 200 * time.Millisecond
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1, Quiet: quiet})
	o := v.image(t, "a", mib)
	o.write(t, make([]byte, 4096), 0)
	near := v.attachLocal(t, "a")
	began := time.Now()
	if at, err := v.CompareAndWrite(ctx, o.call, make([]byte, 512), pattern(512, 1), 0, false); at >= 0 || err != nil {
		t.Fatal(at, err)
	}
	eventually.True(t, "the quiet", func() bool { return near.layout().Is(layout.Range{Len: 4096}, layout.State.Writable) })
	if took := time.Since(began); took < quiet {
		t.Errorf("released after %v", took)
	}
}

// TestKeptRangesAreFew checks that the oldest ranges are released beyond MaxKept.
func TestKeptRangesAreFew(t *testing.T) {
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1, Quiet: time.Hour})
	o := v.image(t, "a", 4*mib)
	o.write(t, make([]byte, mib), 0)
	near := v.attachLocal(t, "a")
	for i := range int64(protocol.MaxKept + 3) {
		if at, err := v.CompareAndWrite(ctx, o.call, make([]byte, 512), make([]byte, 512), i*4096, false); at >= 0 || err != nil {
			t.Fatal(at, err)
		}
	}
	l := near.layout()
	if l.Bytes(layout.Withheld) != protocol.MaxKept*4096 || !l.Is(layout.Range{Len: 3 * 4096}, layout.State.Writable) {
		t.Fatalf("%v", l.Extents())
	}
}

// TestCompareAndWriteCounts increments a counter from several nodes while its range is kept and
// released.
func TestCompareAndWriteCounts(t *testing.T) {
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1, Quiet: time.Millisecond})
	o := v.image(t, "a", 4*mib)
	o.write(t, make([]byte, mib), 0)
	const nodes, turns = 3, 30
	number := func(n uint64) []byte { return binary.LittleEndian.AppendUint64(make([]byte, 504), n) }
	var all sync.WaitGroup
	for range nodes {
		n := v.attach(t, "a")
		all.Go(func() {
			for done := 0; done < turns; {
				p := make([]byte, 512)
				if err := v.Read(ctx, n.call, p, 0); err != nil {
					t.Error(err)
					return
				}
				at, err := v.CompareAndWrite(ctx, n.call, p, number(binary.LittleEndian.Uint64(p[504:])+1), 0, false)
				if err != nil {
					t.Error(err)
					return
				}
				if at < 0 {
					if done++; done%8 == 0 {
						time.Sleep(3 * time.Millisecond)
					}
				}
			}
		})
	}
	all.Wait()
	if got := o.read(t, 0, 512); !bytes.Equal(got, number(nodes*turns)) {
		t.Fatalf("counted to %d of %d", binary.LittleEndian.Uint64(got[504:]), nodes*turns)
	}
}

// swapAsNode is COMPARE AND WRITE of another node, which sends it again while it comes back unsent.
// On a busy machine it may wait longer than the coordinator lets it.
func (v *volume) swapAsNode(call protocol.Call, old, next []byte, off int64) (int, error) {
	for began := time.Now(); ; {
		at, err := v.CompareAndWrite(ctx, call, old, next, off, false)
		if !errors.Is(err, protocol.ErrUnsent) || time.Since(began) > eventually.Limit {
			return at, err
		}
	}
}

// TestCompareAndWriteOnce retries calls whose answers were lost. A retry must neither undo later
// writes nor mistake them for its own.
func TestCompareAndWriteOnce(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	a, b := pattern(1024, 1), pattern(1024, 2)
	try := func(serial uint64, retry bool, want int) {
		t.Helper()
		call := o.call
		call.Retry, call.Once = retry, protocol.Once{Node: "n1", Slot: 3, Serial: serial}
		if at, err := v.swapAsNode(call, a, b, 8192); err != nil || at != want {
			t.Fatal(at, err)
		}
	}
	content := func(want []byte) {
		t.Helper()
		if !bytes.Equal(o.read(t, 8192, 1024), want) {
			t.Fatal("wrong content")
		}
	}
	o.write(t, a, 8192)
	try(1, false, -1)
	content(b)
	try(1, true, -1)
	o.write(t, a, 8192)
	try(1, true, -1)
	content(a)

	other := append(a[:512:512], pattern(512, 7)...)
	o.write(t, other, 8192)
	try(2, false, 512)
	o.write(t, b, 8192)
	try(2, true, 512)
	o.write(t, a, 8192)
	try(2, true, 512)
	content(a)

	try(3, true, -1) // the first try never came
	content(b)
}

// TestCompareAndWriteOutlivesTheSession: a node that was expelled renews its session and makes the
// call again whose answer it lost. It gets the result that the call had, also when another node has
// written since.
func TestCompareAndWriteOutlivesTheSession(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	old, own, others := pattern(512, 1), pattern(512, 2), pattern(512, 3)
	swap := func(serial uint64, retry bool) (int, error) {
		call := o.call
		call.Retry, call.Once = retry, protocol.Once{Node: "n2", Slot: 3, Serial: serial}
		return v.swapAsNode(call, old, own, 0)
	}
	hello := func(incarnation uint64) {
		t.Helper()
		if err := v.Hello(ctx, "n2", incarnation); err != nil {
			t.Fatal(err)
		}
	}
	o.write(t, old, 0)
	hello(1)
	if at, err := swap(1000, false); at >= 0 || err != nil {
		t.Fatal(at, err)
	}
	hello(2)
	if at, err := swap(1000, true); at >= 0 || err != nil {
		t.Fatalf("after a new session: differs at %d, %v", at, err)
	}
	v.Expel("n2", 2)
	hello(3)
	o.write(t, others, 0)
	if at, err := swap(1000, true); at >= 0 || err != nil {
		t.Fatalf("after it was counted out: differs at %d, %v", at, err)
	}
	if !bytes.Equal(o.read(t, 0, 512), others) {
		t.Error("made again")
	}
	o.write(t, old, 0)
	hello(4) // after a restart of the machine serials begin again
	if at, err := swap(5, false); at >= 0 || err != nil {
		t.Fatalf("the first of another process: differs at %d, %v", at, err)
	}
}

// TestCompareAndWriteThatCannotBeKnown checks that a retry is refused if no result can be on
// record.
func TestCompareAndWriteThatCannotBeKnown(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	o.write(t, pattern(512, 1), 0)
	named := func(node protocol.NodeID, slot uint32, serial uint64) protocol.Call {
		call := o.call
		call.Retry, call.Once = true, protocol.Once{Node: node, Slot: slot, Serial: serial}
		return call
	}
	swap := func(call protocol.Call) error {
		_, err := v.swapAsNode(call, pattern(512, 1), pattern(512, 1), 0)
		return err
	}
	nameless, old := named("", 0, 0), named("n1", 0, 9)
	old.Epoch--
	for _, node := range []protocol.NodeID{"n2", "n3"} {
		if err := v.Hello(ctx, node, 1); err != nil {
			t.Fatal(err)
		}
		if err := swap(named(node, 0, 7)); err != nil {
			t.Fatal(err)
		}
	}
	if err := v.Hello(ctx, "n3", 2); err != nil {
		t.Fatal(err)
	}
	v.Expel("n2", 1)
	for name, c := range map[string]struct {
		call protocol.Call
		want error
	}{
		"without a name":               {nameless, protocol.ErrOutcome},
		"of an older term":             {old, coordinator.ErrStaleEpoch},
		"above the slots":              {named("n1", protocol.MaxSlots, 1), unix.EINVAL},
		"of an expelled node":          {named("n2", 0, 7), coordinator.ErrStaleEpoch},
		"of a later process":           {named("n3", 0, 1), nil},
		"older than the slot's, there": {named("n3", 0, 0), protocol.ErrOutcome},
	} {
		if err := swap(c.call); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	if err := swap(named("n1", 1, 2)); err != nil {
		t.Fatal(err)
	}
	if err := swap(named("n1", 1, 1)); !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Error("an older one than the slot's:", err)
	}
}

// TestTriesAtOnce runs tries of one call concurrently. It executes once, and each try gets the
// result.
func TestTriesAtOnce(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	o.write(t, pattern(512, 1), 0)
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			call := o.call
			call.Retry, call.Once = true, protocol.Once{Node: "n1", Serial: 5}
			if at, err := v.swapAsNode(call, pattern(512, 1), pattern(512, 2), 0); at >= 0 || err != nil {
				t.Error(at, err)
			}
		})
	}
	all.Wait()
}

// TestUndecidedTryIsMadeAgain: a try that ended before it compared is no answer.
func TestUndecidedTryIsMadeAgain(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	o.write(t, pattern(512, 1), 0)
	call := o.call
	call.Once = protocol.Once{Node: "n1", Serial: 5}
	o.granted(t, 0)
	o.refuses(unix.EBUSY)
	if _, err := v.swapAsNode(call, pattern(512, 1), pattern(512, 2), 0); !errors.Is(err, coordinator.ErrRecall) {
		t.Fatal("it did not wait for the holder:", err)
	}
	o.refuses(nil)
	call.Retry = true
	if at, err := v.swapAsNode(call, pattern(512, 1), pattern(512, 2), 0); at >= 0 || err != nil {
		t.Fatal(at, err)
	}
	if !bytes.Equal(o.read(t, 0, 512), pattern(512, 2)) {
		t.Error("not written")
	}
}
