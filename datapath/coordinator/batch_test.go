package coordinator_test

import (
	"bytes"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// A host with a short queue sends its other writes while the first is being written.
func TestSmallBatchesShareACommit(t *testing.T) {
	t.Parallel()
	for _, fs := range fileSystems {
		x := newCarrierFixture(t, fs, coordinator.Options{}, nil)
		if err := x.v.Unmap(ctx, x.call, ranges(0, carriedSize)); err != nil {
			t.Fatal(err)
		}
		want := make([]byte, carriedSize)
		write := func(unit int) *protocol.Transfer {
			p := pattern(fsBlock, byte(1+unit))
			copy(want[unit*defaultUnit:], p)
			return writeTransfer(p, int64(unit)*defaultUnit)
		}
		arrivals := [][]*protocol.Transfer{{write(1), write(2)}, {write(3)}}
		var batches, commits atomic.Int32
		x.v.OnStep(func(step string) {
			switch step {
			case "units read":
				if n := int(batches.Add(1)); n <= len(arrivals) && len(x.k.Start(arrivals[n-1])) > 0 {
					t.Error("the carrier has refused a write")
				}
			case "batch written":
				commits.Add(1)
			}
		})
		x.start(t, write(0))
		x.await(t, 4, true)
		if batches.Load() != 3 || commits.Load() != 1 {
			t.Errorf("%s: %d commits for %d batches, want 1 for 3", fs, commits.Load(), batches.Load())
		}
		if !bytes.Equal(x.read(t, 0, carriedSize), want) {
			t.Errorf("%s: the image is not what was written", fs)
		}
	}
}
