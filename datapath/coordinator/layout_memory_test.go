package coordinator_test

import (
	"bytes"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

func TestHalfSharedLayoutIsAccountedAndStaysWritable(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS).withUnit(4096)
	a := v.image(t, "a", 4*mib)
	a.write(t, pattern(4*mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	before := v.AccountedMemory(a.call)
	for off := int64(0); off < 2*mib; off += 8192 { // 512 runs of at least 16 bytes
		a.write(t, pattern(4096, 2), off)
	}
	l, err := v.Layout(a.call)
	must(t, err)
	after := v.AccountedMemory(a.call)
	if l.Bytes(layout.Written) != mib || after < before+512*16 || coordinator.LayoutMemory() < after {
		t.Errorf("%d bytes are writable; the layout took %d bytes, then %d", l.Bytes(layout.Written), before, after)
	}
}

// A holder that has forgotten a range may still have I/O in flight there.
func TestRegrantTakesNothingBack(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	a, content := v.halfWritten(t, "a")
	whole := layout.Range{Len: 2 * mib}
	forget := func() {
		a.mu.Lock()
		a.view = a.view.Forget(whole)
		a.mu.Unlock()
		must(t, v.Regrant(ctx, a.call, a.id, whole))
	}
	a.grantedAll(t)
	forget()
	if !bytes.Equal(alignedRead(t, v.dev, a.grantedAll(t), 0, mib), content[:mib]) {
		t.Error("what is granted again is not the image's data")
	}
	forget()
	before := a.recalled()
	if must(t, v.Unmap(ctx, a.call, ranges(0, 4096))); a.recalled() == before {
		t.Error("RecallBeforeChange: a forgotten range was not recalled")
	}
}
