package mirror

import (
	"context"
	"fmt"
	"time"

	"lunar/datapath/drbd"
)

// BeginTrim gives the peer's disk more time until the caller has called end and the discards are complete. A trim can
// queue gigabytes of discards, which the peer executes one at a time.
func (k *Keeper) BeginTrim(ctx context.Context) (end func(), err error) {
	if err := k.takeTurn(ctx); err != nil {
		return nil, err
	}
	defer k.endTurn()
	k.trims.Add(1)
	end = func() { k.trims.Add(-1) }
	if err := k.followTrims(ctx); err != nil {
		end()
		return nil, fmt.Errorf("prepare the mirror for a trim: %w", err)
	}
	return end, nil
}

// followTrims sets the timeout of the peer's disk. The caller holds the keeper's turn.
//
// Recent kernels return from FITRIM before its discards are complete, and do not count pending discards. So the timeout
// stays long until no discard has been completed for the whole of that timeout.
func (k *Keeper) followTrims(ctx context.Context) error {
	t := &k.tasks
	draining := time.Since(t.discarded) < drbd.MaxDiskTimeout
	if k.trims.Load() == 0 && !draining {
		return k.resource.SetDiskTimeout(ctx, k.host.linkTimeout())
	}
	if discards := k.resource.Discards(); k.trims.Load() > 0 || discards != t.discards {
		t.discards = discards
		t.discarded = time.Now()
	}
	return k.resource.SetDiskTimeout(ctx, drbd.MaxDiskTimeout)
}
