package coordinator_test

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// direct returns how much of an image a holder may reach without the coordinator.
func (h *holder) direct() int64 {
	l := h.layout()
	return l.Bytes(layout.Written) + l.Bytes(layout.Shared)
}

// Nothing is direct from the return of Withhold until Grant: not what is written meanwhile, not
// what is opened meanwhile, and not what another node needs.
func TestWithholdLeavesNothingDirect(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		a := v.image(t, "a", 4*mib)
		near := v.attachLocal(t, "a")
		near.write(t, pattern(2*mib, 1), 0)
		a.granted(t, 0)
		b := v.image(t, "b", mib)
		b.write(t, pattern(mib, 2), 0)
		b.granted(t, 0)
		if a.direct() != 2*mib || near.direct() != 2*mib || b.direct() != mib {
			t.Fatalf("%d, %d and %d bytes direct before", a.direct(), near.direct(), b.direct())
		}
		if err := v.Withhold(ctx); err != nil {
			t.Fatal(err)
		}
		if a.recalled() != 1 || near.recalled() != 1 || b.recalled() != 1 {
			t.Errorf("%d, %d and %d recalls", a.recalled(), near.recalled(), b.recalled())
		}
		again := v.attachLocal(t, "a")
		near.write(t, pattern(mib, 3), 3*mib)
		v.Settle()
		back := make(chan struct{}, 1)
		need := &protocol.Transfer{Buf: aligned(make([]byte, 512))}
		if len(v.Carrier(a.call, protocol.AnyLane, func([]*protocol.Transfer) { back <- struct{}{} }).Start([]*protocol.Transfer{need})) == 0 {
			<-back
		}
		time.Sleep(20 * time.Millisecond) // in which it would be granted
		for name, h := range map[string]*holder{"a": a.holder, "a, near": &near.holder, "b": b.holder, "a, attached meanwhile": &again.holder} {
			if n := h.direct(); n != 0 {
				t.Errorf("%d bytes of %s are direct while the volume is withheld", n, name)
			}
		}
		if err := v.Grant(ctx); err != nil {
			t.Fatal(err)
		}
		if near.direct() != 3*mib || again.direct() != 3*mib {
			t.Errorf("%d and %d bytes direct afterwards", near.direct(), again.direct())
		}
		if l := a.grantedAll(t); a.direct() != 3*mib || !bytes.Equal(alignedRead(t, v.dev, l, 3*mib, mib), pattern(mib, 3)) {
			t.Errorf("%d bytes direct for the other node afterwards, or something else is there", a.direct())
		}
		if got := near.read(t, 3*mib, mib); !bytes.Equal(got, pattern(mib, 3)) {
			t.Error("what was written meanwhile is not there")
		}
	})
}

// A holder that does not return its layout fails Withhold, and Grant puts all back.
func TestWithholdTellsWhoDoesNotReturn(t *testing.T) {
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1, AnswerTimeout: 10e6, RecallTimeout: 20e6})
	a := v.image(t, "a", mib)
	a.write(t, pattern(mib, 1), 0)
	a.granted(t, 0)
	a.refuses(errors.New("busy"))
	if err := v.Withhold(ctx); !errors.Is(err, coordinator.ErrRecall) {
		t.Fatal(err)
	}
	a.refuses(nil)
	if err := v.Grant(ctx); err != nil {
		t.Fatal(err)
	}
	if a.granted(t, 0); a.direct() != mib {
		t.Errorf("%d bytes direct afterwards", a.direct())
	}
}

// A term that begins withheld grants nothing before Grant.
func TestTermBeginsWithheld(t *testing.T) {
	t.Parallel()
	d := format(t, filesystem.XFS, 400*mib, loopdev.Options{})
	v := mountWith(t, d, coordinator.Options{Epoch: 1, Withheld: true})
	v.image(t, "a", mib)
	a := v.attachLocal(t, "a")
	a.write(t, pattern(mib, 1), 0)
	if n := a.direct(); n != 0 {
		t.Fatalf("%d bytes direct", n)
	}
	if err := v.Grant(ctx); err != nil {
		t.Fatal(err)
	}
	if a.direct() != mib {
		t.Errorf("%d bytes direct afterwards", a.direct())
	}
}
