package coordinator_test

import (
	"errors"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// TestRetryAfterOthersUndidIt repeats changes whose keys have gone from their files: in the same
// term, after a power cut, and when the record is gone too.
func TestRetryAfterOthersUndidIt(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		keys, size := protocol.NewKeySource(), protocol.CreateOptions{Size: 2 * mib}
		meta := func() protocol.Meta { return protocol.Meta{Key: keys.Next(), Epoch: v.Epoch()} }
		ok := func(errs ...error) {
			t.Helper()
			if err := errors.Join(errs...); err != nil {
				t.Fatal(err)
			}
		}
		create, shrink := meta(), meta()
		ok(v.Create(ctx, create, "a", size), v.Rename(ctx, meta(), "a", "b"),
			v.Resize(ctx, shrink, "b", mib, true), v.Resize(ctx, meta(), "b", 3*mib, false))
		retry := func(want error) {
			t.Helper()
			create.Epoch, create.Retry, shrink.Epoch, shrink.Retry = v.Epoch(), true, v.Epoch(), true
			for _, err := range []error{v.Create(ctx, create, "a", size), v.Resize(ctx, shrink, "b", mib, true)} {
				if !errors.Is(err, want) {
					t.Errorf("%v, want %v", err, want)
				}
			}
			if all, err := v.List(ctx); err != nil || len(all) != 1 || all[0].Size != 3*mib {
				t.Fatalf("made again: %+v, %v", all, err)
			}
		}
		powerCut := func() {
			ok(v.Shutdown(), v.Close(ctx))
			v = mountAt(t, v.dev, v.Epoch()+1)
		}
		retry(nil)
		powerCut()
		retry(nil)
		for range 70 {
			ok(v.Resize(ctx, meta(), "b", 3*mib, false))
		}
		retry(nil)
		powerCut()
		retry(protocol.ErrForgotten)
	})
}

// TestWaitingWriteIsSentBack holds another node's write at the barrier.
func TestWaitingWriteIsSentBack(t *testing.T) {
	t.Parallel()
	dev := format(t, filesystem.XFS, 400*mib, loopdev.Options{})
	v := mountWith(t, dev, coordinator.Options{Epoch: 1, Members: []protocol.NodeID{"slow"}})
	o := v.image(t, "a", mib)
	call := o.call
	call.Once.Node = "other"
	go func() {
		const steps = 100 // a stall of the process uses up only one
		for range steps {
			time.Sleep(shortWait / steps)
		}
		v.Expel("slow", 0)
	}()
	swapped := make(chan error)
	go func() {
		_, err := v.CompareAndWrite(ctx, call, make([]byte, 512), pattern(512, 2), 0, false)
		swapped <- err
	}()
	copyBlock := func() error { return v.Copy(ctx, call, 8192, o.call, layout.Range{Len: 4096}) }
	copied := make(chan error)
	go func() { copied <- copyBlock() }()
	for _, err := range []error{v.Write(ctx, call, pattern(4096, 1), 0, false), <-swapped, <-copied} {
		if !errors.Is(err, protocol.ErrUnsent) {
			t.Error(err)
		}
	}
	if [4096]byte(o.read(t, 0, 4096)) != [4096]byte{} {
		t.Error("it was made")
	}
	eventually.True(t, "the next try", func() bool { return v.Write(ctx, call, pattern(4096, 1), 0, false) == nil })
	eventually.True(t, "the next copy", func() bool { return copyBlock() == nil })
}
