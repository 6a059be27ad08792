package wire

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// fakeDelegation has the first and the last block of the regions of window. It is futile at the start of an image.
func fakeDelegation(window layout.Range) protocol.Delegation {
	if window = protocol.Regions(window); window.Off == 0 {
		return protocol.Delegation{Futile: true}
	}
	return protocol.Delegation{Extents: []layout.Extent{
		{FileOff: window.Off, DevOff: 1 << 40, Len: 4096, State: layout.Shared},
		{FileOff: window.End() - 4096, DevOff: 8192, Len: 4096, State: layout.Shared},
	}}
}

func (c *fakeCoordinator) Delegate(
	ctx context.Context, call protocol.Call, h protocol.HolderID, window layout.Range,
) (protocol.Delegation, error) {
	return fakeDelegation(window), c.enter(ctx, fmt.Sprintf("delegate %d %d %v", call.Image, h, window))
}

func TestDelegationsArriveWhole(t *testing.T) {
	p := newTestServer(t)
	p.coord.image(t, "a", 1)
	image, c := p.coord.image(t, "b", 1), p.client()
	attach(t, c, "a")
	_, call, holder := attach(t, c, "b") // the coordinator knows it as the image's holder 1
	expect := func(window layout.Range, result error) {
		p.coord.mu.Lock()
		defer p.coord.mu.Unlock()
		p.coord.called = func(_ context.Context, operation string) error {
			if want := fmt.Sprintf("delegate %d 1 %v", image.id, window); operation != want {
				t.Errorf("the coordinator got %q, want %q", operation, want)
			}
			return result
		}
	}
	for _, window := range []layout.Range{{Len: 1 << 27}, {Off: 1 << 42, Len: 1 << 27}, {Off: 1<<20 + 512, Len: 512}} {
		expect(window, nil)
		got, err := c.Delegate(ctx, call, holder, window)
		if err != nil || !reflect.DeepEqual(got, fakeDelegation(window)) {
			t.Errorf("%v: %+v, %v", window, got, err)
		}
	}
	window := layout.Range{Off: 1 << 20, Len: 1 << 20}
	expect(window, unix.EIO)
	for want, request := range map[error]struct {
		holder protocol.HolderID
		window layout.Range
	}{unix.EIO: {holder, window}, unix.ENOENT: {holder + 1, window}, unix.EINVAL: {holder, layout.Range{Off: -1}}} {
		got, err := c.Delegate(ctx, call, request.holder, request.window)
		if !errors.Is(err, want) || got.Extents != nil {
			t.Errorf("%+v, %v; want %v", got, err, want)
		}
	}
}

// FuzzDelegateReply decodes arbitrary answers. An accepted one must lie in its window and survive a round trip.
func FuzzDelegateReply(f *testing.F) {
	window := layout.Range{Off: 1 << 27, Len: 1 << 27}
	longer := layout.Range{Off: window.Off, Len: 2 * window.Len}
	for _, d := range []protocol.Delegation{fakeDelegation(window), fakeDelegation(longer), {Futile: true}} {
		b, err := proto.Marshal(delegationOut(window, d))
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		var m wirepb.DelegateReply
		if proto.Unmarshal(b, &m) != nil {
			return
		}
		d, err := delegationIn(window, &m)
		if err != nil {
			return
		}
		if _, err := layout.Tile(window, d.Extents); err != nil {
			t.Fatal(err)
		}
		if back, err := delegationIn(window, delegationOut(window, d)); err != nil || !reflect.DeepEqual(back, d) {
			t.Fatalf("%+v came back as %+v, %v", d, back, err)
		}
		var held protocol.HeldDelegations
		_ = held.Accept(held.Request(), d) // it may refuse the extents, but must not panic
	})
}
