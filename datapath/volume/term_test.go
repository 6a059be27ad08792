package volume

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"lunar/datapath/protocol"
)

// attributeCoordinator passes the epoch of each change of an attribute to change.
type attributeCoordinator struct {
	protocol.Coordinator
	change func(epoch uint64) error
}

func (c attributeCoordinator) ChangeAttribute(_ context.Context, m protocol.Meta, _ string, _ protocol.AttributeChange) error {
	return c.change(m.Epoch)
}

func TestChangeInAnEpochIsNotRetriedInTheNext(t *testing.T) {
	for _, limited := range []bool{false, true} {
		v := testVolume(0)
		v.opts.Redirected, v.keys, v.counters = time.Minute, protocol.NewKeySource(), make([]laneCounters, 1)
		v.opts.ID = "v"
		var seen []uint64
		var c attributeCoordinator
		c.change = func(epoch uint64) error {
			if seen = append(seen, epoch); epoch > 1 {
				return nil
			}
			v.term.Swap(newTerm(c, 2)).end()
			return protocol.ErrStale
		}
		v.term.Store(newTerm(c, 1))
		ctx, want, wantErr := InEpoch(t.Context(), "another", 1), []uint64{1, 2}, error(nil)
		if limited {
			ctx, want, wantErr = InEpoch(ctx, "v", 1), []uint64{1}, ErrEpochOver
		}
		if err := v.ChangeAttribute(ctx, "a", 1, protocol.AttributeChange{}); !errors.Is(err, wantErr) || !slices.Equal(seen, want) {
			t.Errorf("limited %t: tried in the epochs %v: %v", limited, seen, err)
		}
	}
}
