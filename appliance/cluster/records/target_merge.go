package records

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/store"
)

// MergeTarget stores what merge returns for the target of that name. merge gets all targets, and may run
// several times. Access rules and LUNs are stored together, so a new target is never open to everybody.
// The stored History stays, and the result's History only adds numbers to it. The same holds for Reused.
func (c *Catalog) MergeTarget(
	ctx context.Context, name, volumeID string, merge func(all []Target) (Target, error),
) error {
	err := store.RetryOnConflict(func() (bool, error) {
		if err := c.volumeExists(ctx, volumeID); err != nil {
			return false, err
		}
		all, revision, err := c.targets.List(ctx, c.kv)
		if err != nil {
			return false, err
		}
		merged, err := merge(store.Values(all))
		if err != nil {
			return false, err
		}
		r := store.Record[Target]{Key: store.TargetKeys + name}
		if i := slices.IndexFunc(all, func(t store.Record[Target]) bool { return t.Key == r.Key }); i >= 0 {
			r = all[i]
		} else {
			merged.Created = time.Now().UTC()
		}
		owner, err := c.followOwner(ctx, &r.Value, &merged)
		if err != nil {
			return false, err
		}
		r.Value.Name = name
		if err := c.mergeHistory(ctx, r.Value, &merged); err != nil {
			return false, err
		}
		r.Value = merged
		op, err := r.PutOp()
		if err != nil {
			return false, err
		}
		guards, err := c.promotionGuards(ctx)
		if err != nil {
			return false, err
		}
		return c.kv.Commit(ctx, append(slices.Concat(guards, owner),
			r.Unchanged(), store.UnchangedSince(store.TargetKeys, revision), store.Present(store.VolumeKeys+volumeID),
		), op, lunVersionOp(), forgetDeletedOp(name))
	})
	if err != nil {
		return fmt.Errorf("cluster: target %s: %w", name, err)
	}
	return nil
}

// mergeHistory gives after the history of before, with its own LUNs and the numbers that only it knows.
func (c *Catalog) mergeHistory(ctx context.Context, before Target, after *Target) error {
	if err := c.completeHistory(ctx, &before); err != nil {
		return err
	}
	more := after.Reused
	after.Reused = before.Reused
	after.noteReuse(before.History, more)
	after.setHistory(numberHistory(before.History).withOlder(after.History))
	after.setHistory(after.UsedNumbers())
	return nil
}
