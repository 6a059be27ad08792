package coordinator_test

import (
	"sync/atomic"
	"testing"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// An image is opened while its clone has unmapped a block and not committed that. What it is granted
// for writing must be its own after a power failure too, since other nodes go on writing.
func TestGrantedBlockIsNotSharedAfterACrash(t *testing.T) {
	device := format(t, filesystem.XFS, 400*mib, loopdev.Options{})
	v := mountAt(t, device, 1)
	a := v.image(t, "a", 8*mib)
	a.write(t, pattern(mib, 1), 0)
	if err := v.Clone(ctx, v.meta(), "a", "b"); err != nil {
		t.Fatal(err)
	}
	if err := v.Detach(ctx, a.call, a.id); err != nil {
		t.Fatal(err)
	}
	b := v.attach(t, "b")
	b.write(t, pattern(4096, 2), 4*mib)
	var reached atomic.Bool
	var granted layout.Extent
	v.OnStep(func(step string) {
		if step == "change done" && !reached.Swap(true) {
			granted, _ = v.attach(t, "a").granted(t, 0).At(0)
			if err := v.Shutdown(); err != nil {
				t.Error(err)
			}
		}
	})
	if err := v.Unmap(ctx, b.call, []layout.Range{{Len: protocol.Region}}); err == nil {
		t.Fatal("the unmap succeeded after the shutdown")
	}
	_ = v.Handover(ctx) // it complains of the shutdown
	now, _ := mountAt(t, device, 2).attach(t, "a").granted(t, 0).At(0)
	if granted.State != layout.Written || now != granted {
		t.Errorf("granted as %v before the crash, and as %v after it", granted, now)
	}
}
