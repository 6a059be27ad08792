package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// While zeroes are written to a new image all others can be used, and it cannot be seen.
func TestThickCreationHoldsNobodyUp(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	v.image(t, "a", mib)
	var told []int64
	err := v.Create(ctx, v.meta(), "thick", protocol.CreateOptions{Size: 160 * mib, Eager: true, Progress: func(n int64) {
		if told = append(told, n); len(told) > 1 {
			return
		}
		v.image(t, "b", mib).write(t, pattern(4096, 1), 0)
		v.attach(t, "a")
		if _, err := v.Stat(ctx, "thick"); !errors.Is(err, coordinator.ErrNotFound) {
			t.Errorf("half an image can be seen: %v", err)
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(told, []int64{64 * mib, 128 * mib, 160 * mib}) {
		t.Errorf("progress %v", told)
	}
	if l := v.attachLocal(t, "thick").layout(); !l.Is(layout.Range{Len: 160 * mib}, layout.State.Writable) {
		t.Errorf("not all of it is granted for writing: %v", l.Extents())
	}
}

func TestThickCreationGivenUpLeavesNothing(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	before, _ := v.Space(ctx)
	limited, cancel := context.WithCancel(ctx)
	err := v.Create(limited, v.meta(), "thick", protocol.CreateOptions{Size: 160 * mib, Eager: true, Progress: func(int64) { cancel() }})
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if found, _ := v.List(ctx); len(found) != 0 {
		t.Errorf("left: %v", found)
	}
	eventually.NoError(t, "XFS to free the blocks", func() error {
		if after, _ := v.Space(ctx); before.Free-after.Free >= mib {
			return fmt.Errorf("%d bytes are not given back", before.Free-after.Free)
		}
		return nil
	})
}
