package coordinator_test

import (
	"bytes"
	"errors"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// TestRecallsSideBySide runs concurrent changes of one region. Each must end its own recall, or the
// holder's I/O would wait forever.
func TestRecallsSideBySide(t *testing.T) {
	eachFileSystem(t, func(t *testing.T, v *volume) {
		o := v.image(t, "a", 4*mib)
		for round := range 20 {
			o.granted(t, 0)
			var all sync.WaitGroup
			for i := range 8 {
				all.Go(func() {
					off := int64(round*8+i) * 4096
					if err := v.Write(ctx, o.call, pattern(4096, byte(i)), off, false); err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
			if n := o.waits(); n != 0 {
				t.Fatalf("%d of %d recalls were never ended", n, o.recalled())
			}
		}
		if o.recalled() == 0 {
			t.Error("nothing was recalled")
		}
	})
}

// TestLaterHoldersAreGranted checks that nodes which attach after a grant get it on demand too.
func TestLaterHoldersAreGranted(t *testing.T) {
	eachFileSystem(t, func(t *testing.T, v *volume) {
		first := v.image(t, "a", 4*mib)
		first.write(t, pattern(mib, 1), 0)
		first.granted(t, 0)
		for range 2 {
			later := v.attach(t, "a")
			if !later.layout().Is(layout.Range{Len: 4 * mib}, isWithheld) {
				t.Fatalf("granted before it was needed: %v", later.layout().Extents())
			}
			if !bytes.Equal(alignedRead(t, v.dev, later.granted(t, 0), 0, mib), pattern(mib, 1)) {
				t.Fatal("what is granted is not the image's data")
			}
		}
		if first.recalled() != 0 {
			t.Error("recalled to grant it to more nodes")
		}
	})
}

func isWithheld(s layout.State) bool { return s == layout.Withheld }

// TestFailedRecallIsNoLoss checks that a refused recall fails the change and that the range is
// granted again.
func TestFailedRecallIsNoLoss(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	o.write(t, pattern(mib, 1), 0)
	o.granted(t, 0)
	o.refuses(unix.EBUSY)
	if err := v.Unmap(ctx, o.call, ranges(0, 4096)); !errors.Is(err, coordinator.ErrRecall) {
		t.Fatal(err)
	}
	o.refuses(nil)
	if l := o.granted(t, 0); !bytes.Equal(alignedRead(t, v.dev, l, 0, mib), pattern(mib, 1)) {
		t.Error("what is granted is not the image's data")
	}
}

// TestFirstWriteOfAnotherNodeAsksNobody checks that a redirected write into a hole causes no grant
// and so no recall.
func TestFirstWriteOfAnotherNodeAsksNobody(t *testing.T) {
	eachFileSystem(t, func(t *testing.T, v *volume) {
		o := v.image(t, "a", 16*mib)
		neighbour := v.attach(t, "a")
		back := make(chan *protocol.Transfer, 1)
		k := v.Carrier(o.call, protocol.AnyLane, func(all []*protocol.Transfer) { back <- all[0] })
		for i := range int64(16) {
			if len(k.Start([]*protocol.Transfer{writeTransfer(pattern(4096, byte(i)), i*mib)})) != 0 {
				o.write(t, pattern(4096, byte(i)), i*mib)
			} else if tr := <-back; !tr.Done {
				t.Fatal("not done at", tr.Off)
			}
		}
		if o.recalled()+neighbour.recalled() != 0 {
			t.Errorf("%d and %d recalls", o.recalled(), neighbour.recalled())
		}
		for i := range int64(16) {
			if !bytes.Equal(o.read(t, i*mib, 4096), pattern(4096, byte(i))) {
				t.Error("lost at", i*mib)
			}
		}
	})
}

// eagerHolder demands a range again as soon as it has lost it.
type eagerHolder struct {
	*holder
	need func()
}

func (k *eagerHolder) Publish(g protocol.Grant) {
	k.holder.Publish(g)
	if g.Ends != 0 {
		go k.need()
		time.Sleep(2 * time.Millisecond) // lets the demand queue before the write
	}
}

// TestRegionStaysForTheWriteThatTookItBack: a node that needs the region at once does not get it
// before that write.
func TestRegionStaysForTheWriteThatTookItBack(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 64*mib)
	k := &eagerHolder{holder: &holder{}}
	g, id, err := v.Attach(ctx, "n2", "a", k)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { v.Detach(ctx, g.Call, id) }()
	if k.view, err = protocol.NewView(g); err != nil {
		t.Fatal(err)
	}
	for i := range int64(32) {
		o.granted(t, i*mib)
		before := o.recalled()
		k.need = func() {
			need := &protocol.Transfer{Buf: aligned(make([]byte, 512)), Off: i * mib}
			v.Carrier(g.Call, protocol.AnyLane, func([]*protocol.Transfer) {}).Start([]*protocol.Transfer{need})
		}
		o.write(t, pattern(4096, 1), i*mib)
		if n := o.recalled() - before; n != 1 {
			t.Fatalf("%d recalls for one write", n)
		}
	}
}
