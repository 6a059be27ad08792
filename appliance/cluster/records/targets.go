package records

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxLUNs bounds a target's LUN map. Flat addressing allows more, but initiators do not.
const MaxLUNs = 256

// MaxAllow bounds a target's list of initiators.
const MaxAllow = 1024

// Targets lists the targets, ordered by name.
func (c *Catalog) Targets(ctx context.Context) ([]Target, error) {
	stored, _, err := c.targets.List(ctx, c.kv)
	if err != nil {
		return nil, fmt.Errorf("cluster: list targets: %w", err)
	}
	return store.Values(stored), nil
}

// SharedTargets is Targets without the copies, so the caller must not modify the targets. If two calls return the same
// pointer, that target has not changed between them.
func (c *Catalog) SharedTargets(ctx context.Context) ([]*Target, error) {
	stored, _, err := c.targets.Shared(ctx, c.kv)
	if err != nil {
		return nil, fmt.Errorf("cluster: list targets: %w", err)
	}
	out := make([]*Target, len(stored))
	for i, r := range stored {
		out[i] = &r.Value
	}
	return out, nil
}

// cloneTarget returns a deep copy.
func cloneTarget(t Target) Target {
	t.LUNs = slices.Clone(t.LUNs)
	t.Allow = slices.Clone(t.Allow)
	t.Nodes = slices.Clone(t.Nodes)
	t.History = slices.Clone(t.History)
	t.Released = slices.Clone(t.Released)
	t.Reused = slices.Clone(t.Reused)
	t.Hosts = maps.Clone(t.Hosts)
	for name, h := range t.Hosts {
		h.Addresses = slices.Clone(h.Addresses)
		t.Hosts[name] = h
	}
	if t.CHAP != nil {
		chap := *t.CHAP
		chap.Sealed = slices.Clone(chap.Sealed)
		chap.MutualSealed = slices.Clone(chap.MutualSealed)
		t.CHAP = &chap
	}
	return t
}

// Target reads one target.
func (c *Catalog) Target(ctx context.Context, name string) (Target, error) {
	r, err := store.Get[Target](ctx, c.kv, store.TargetKeys+name)
	if err != nil {
		return Target{}, fmt.Errorf("cluster: target %s: %w", name, err)
	}
	return r.Value, nil
}

// AllowInitiator restricts the target to its allow list and puts an initiator on it.
func (t *Target) AllowInitiator(initiator string) {
	t.Restricted = true
	t.AllowAll = false
	if i, found := slices.BinarySearch(t.Allow, initiator); !found {
		t.Allow = slices.Insert(t.Allow, i, initiator)
	}
}

// AllowEveryone opens the target to all initiators, and notes that this was requested.
func (t *Target) AllowEveryone() {
	t.Allow = nil
	t.Hosts = nil
	t.Restricted = false
	t.AllowAll = true
}

// CreateTarget stores an empty target that admits no initiator, unless grants change that. It returns ErrExists if
// the name is taken.
func (c *Catalog) CreateTarget(ctx context.Context, name string, grants ...func(*Target)) (Target, error) {
	t := Target{Name: name, Created: time.Now().UTC(), Restricted: true}
	for _, grant := range grants {
		grant(&t)
	}
	op, err := store.PutOp(store.TargetKeys+name, &t)
	if err != nil {
		return t, fmt.Errorf("cluster: create target: %w", err)
	}
	owner, err := ownerOp(ctx, &t)
	if err != nil {
		return t, fmt.Errorf("cluster: create target: %w", err)
	}
	ok, err := c.kv.Commit(ctx, []clientv3.Cmp{store.Absent(store.TargetKeys + name)}, op, owner)
	if err == nil && !ok {
		err = store.ErrExists
	}
	if err != nil {
		return t, fmt.Errorf("cluster: create target %s: %w", name, err)
	}
	return t, nil
}

// UpdateTarget changes a target's access rules; change may run several times and must leave Name
// and LUNs as they are.
func (c *Catalog) UpdateTarget(ctx context.Context, name string, change func(*Target) error) (Target, error) {
	t, err := store.Update(ctx, c.kv, store.TargetKeys+name, func(t *Target) ([]clientv3.Cmp, error) {
		if err := checkTarget(ctx, t); err != nil {
			return nil, err
		}
		if err := change(t); err != nil {
			return nil, err
		}
		if len(t.Allow) > MaxAllow {
			return nil, fmt.Errorf("%w: at most %d initiators", store.ErrFull, MaxAllow)
		}
		return nil, nil
	})
	if err != nil {
		return t, fmt.Errorf("cluster: update target %s: %w", name, err)
	}
	return t, nil
}

// DeleteTarget removes a target with its LUN map. A later target of that name inherits its retired numbers.
func (c *Catalog) DeleteTarget(ctx context.Context, name string) error {
	err := store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Target](ctx, c.kv, store.TargetKeys+name)
		if err == nil {
			err = checkTarget(ctx, &r.Value)
		}
		if err != nil {
			return false, err
		}
		ops, err := c.rememberDeletedOps(ctx, &r.Value)
		if err != nil {
			return false, err
		}
		ops = append(ops, clientv3.OpDelete(r.Key), clientv3.OpDelete(store.TargetOwnerKeys+name))
		return c.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, ops...)
	})
	if err != nil {
		return fmt.Errorf("cluster: delete target %s: %w", name, err)
	}
	return nil
}

// Map adds an image to a target's LUN map; a negative number selects the disk's previous number, or else the lowest
// that was never used. It returns ErrExists if the number is taken, ErrNotFound for an unknown target or volume, a
// DiskIDError for a conflict of identities, and a RetiredError.
func (c *Catalog) Map(ctx context.Context, name string, disk Disk, number int) (NewLUN, error) {
	var added NewLUN
	volumeID := disk.VolumeID
	lun := LUN{VolumeID: volumeID, Path: disk.Path}
	list := c.targets.Shared
	if disk.Listed {
		list = c.targets.Latest // the guards detect later changes
	}
	err := store.RetryOnConflict(func() (bool, error) {
		targets, revision, err := list(ctx, c.kv)
		list = c.targets.Shared
		if err != nil {
			return false, err
		}
		i, found := store.Search(targets, store.TargetKeys+name)
		if !found {
			return false, store.ErrNotFound
		}
		r := *targets[i]
		r.Value = cloneTarget(r.Value)
		if err := checkTarget(ctx, &r.Value); err != nil {
			return false, err
		}
		if err := c.volumeExists(ctx, volumeID); err != nil {
			return false, err
		}
		if err := checkRoomForImage(targets, lun.Place()); err != nil {
			return false, err
		}
		id, err := disk.identity(targets)
		if err != nil {
			return false, err
		}
		lun.NAA, lun.Serial = id.NAA, id.Serial
		if err := disk.checkSharing(&r.Value, targets); err != nil {
			return false, err
		}
		if added, err = c.addLUN(ctx, &r.Value, lun, number, disk.Reuse); err != nil {
			return false, err
		}
		op, err := r.PutOp()
		if err != nil {
			return false, err
		}
		guards := []clientv3.Cmp{
			r.Unchanged(), identityGuard(revision), store.Present(store.VolumeKeys + volumeID),
		}
		return c.kv.Commit(ctx, guards, op, lunVersionOp(), forgetDeletedOp(name))
	})
	if err != nil {
		return NewLUN{}, fmt.Errorf("cluster: map in target %s: %w", name, err)
	}
	return added, nil
}

func (c *Catalog) volumeExists(ctx context.Context, id string) error {
	if _, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id); err != nil {
		return fmt.Errorf("volume %s: %w", id, err)
	}
	return nil
}

func (t *Target) insert(lun LUN, number int) (uint16, error) {
	if number >= MaxLUNs || len(t.LUNs) >= MaxLUNs {
		return 0, fmt.Errorf("%w: LUN numbers range from 0 to %d", store.ErrFull, MaxLUNs-1)
	}
	lun.Number = uint16(number)
	i, taken := slices.BinarySearchFunc(t.LUNs, lun.Number, compareLUN)
	if taken {
		return 0, fmt.Errorf("LUN %d %w", number, store.ErrExists)
	}
	t.LUNs = slices.Insert(t.LUNs, i, lun)
	return lun.Number, nil
}

// Unmap removes a LUN, retires its number, and returns the LUN. It returns ErrNotFound for an unknown target or LUN.
func (c *Catalog) Unmap(ctx context.Context, name string, number uint16) (LUN, error) {
	var lun LUN
	_, err := store.Update(ctx, c.kv, store.TargetKeys+name, func(t *Target) ([]clientv3.Cmp, error) {
		if err := checkTarget(ctx, t); err != nil {
			return nil, err
		}
		i, ok := slices.BinarySearchFunc(t.LUNs, number, compareLUN)
		if !ok {
			return nil, fmt.Errorf("LUN %d: %w", number, store.ErrNotFound)
		}
		if err := c.completeHistory(ctx, t); err != nil {
			return nil, err
		}
		lun = t.LUNs[i]
		t.setHistory(numberHistory(t.History).with(lun))
		t.LUNs = slices.Delete(t.LUNs, i, i+1)
		return nil, nil
	})
	if err != nil {
		return lun, fmt.Errorf("cluster: unmap in target %s: %w", name, err)
	}
	return lun, nil
}

// WatchExports calls changed once at the start and after every change to volumes or targets, until
// ctx ends or the watch fails. Changes may be coalesced. changed must not block.
func (c *Catalog) WatchExports(ctx context.Context, changed func()) error {
	return c.watchAll(ctx, changed, store.VolumeKeys, store.TargetKeys)
}

// WatchSetups is like WatchExports for volumes, schedules, tokens and what waits for approval.
func (c *Catalog) WatchSetups(ctx context.Context, changed func()) error {
	return c.watchAll(ctx, changed, store.VolumeKeys, store.ScheduleKeys, store.APITokenKeys, store.WaitingKeys)
}

func (c *Catalog) watchAll(ctx context.Context, changed func(), prefixes ...string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	failed := make(chan error, len(prefixes))
	for _, prefix := range prefixes {
		go func() {
			failed <- c.kv.WatchPrefix(ctx, prefix, func() error { changed(); return nil })
		}()
	}
	err := <-failed
	cancel()
	for range prefixes[1:] {
		err = errors.Join(err, <-failed)
	}
	return err
}
