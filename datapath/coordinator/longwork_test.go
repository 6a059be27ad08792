package coordinator_test

import (
	"context"
	"errors"
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A node's next connection waits for its calls, unless they have reported long work.
func TestLongWorkIsReportedOrStops(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", mib)
	o.write(t, pattern(mib, 1), 0)
	if err := v.Detach(ctx, o.call, o.id); err != nil {
		t.Fatal(err)
	}
	reported := false
	long := protocol.OnLongWork(ctx, func() { reported = true })
	v.whileCloning(func() {
		if !reported {
			t.Error("blocks are cloned without a report")
		}
	})
	for _, call := range []func() error{
		func() error { _, err := v.Snapshot(long, v.meta(), "s", []string{"a"}); return err },
		func() error { return v.Parts().Snapshots.CopySnapshot(long, v.meta(), "s", "t") },
		func() error { return v.Clone(long, v.meta(), "a", "b") },
		func() error { return v.CloneSnapshot(long, v.meta(), "s", "a", "c") },
		func() error { return v.Revert(long, v.meta(), "s", "a") },
	} {
		reported = false
		if err := call(); err != nil {
			t.Fatal(err)
		}
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := v.Diff(ended, "a", "s", "t"); !errors.Is(err, context.Canceled) {
		t.Errorf("a comparison goes on for a caller that has gone: %v", err)
	}
}
