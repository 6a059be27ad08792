package records

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// Host holds the details of an initiator on a target's allow list.
type Host struct {
	Name      string       `json:"name,omitempty"`
	Alias     string       `json:"alias,omitempty"` // an initiator name that is valid from Addresses
	Addresses []netip.Addr `json:"addresses,omitempty"`
}

// AddHost restricts the target to its allow list and puts an initiator on it.
func (t *Target) AddHost(initiator string, h Host) {
	t.AllowInitiator(initiator)
	if t.Hosts == nil {
		t.Hosts = map[string]Host{}
	}
	t.Hosts[initiator] = h
}

// RemoveHost takes an initiator off the allow list.
func (t *Target) RemoveHost(initiator string) {
	t.Allow = slices.DeleteFunc(t.Allow, func(name string) bool { return name == initiator })
	delete(t.Hosts, initiator)
}

// Attach applies change to the target whose LUN 0 is disk. A missing target or LUN is made in the
// same transaction, so the target is never open to everybody. change may run several times.
func (c *Catalog) Attach(ctx context.Context, name string, disk Disk, change func(*Target) error) (out Target, err error) {
	key := store.TargetKeys + name
	err = store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Target](ctx, c.kv, key)
		if errors.Is(err, store.ErrNotFound) {
			r, err = store.Record[Target]{Key: key, Value: Target{Name: name, Created: time.Now().UTC()}}, nil
		}
		if err != nil {
			return false, err
		}
		if err := change(&r.Value); err != nil {
			return false, err
		}
		if len(r.Value.Allow) > MaxAllow {
			return false, fmt.Errorf("%w: at most %d initiators", store.ErrFull, MaxAllow)
		}
		guards, err := c.ensureFirstLUN(ctx, &r.Value, disk)
		if err != nil {
			return false, err
		}
		op, err := r.PutOp()
		if err != nil {
			return false, err
		}
		out = r.Value
		return c.kv.Commit(ctx, append(guards, r.Unchanged()), op, lunVersionOp())
	})
	return out, err
}

// ensureFirstLUN makes disk LUN 0 of t, and returns the conditions under which t may be stored.
func (c *Catalog) ensureFirstLUN(ctx context.Context, t *Target, disk Disk) ([]clientv3.Cmp, error) {
	if l, ok := t.LUN(0); ok && l.VolumeID == disk.VolumeID && l.Path == disk.Path {
		return nil, nil
	}
	if err := c.volumeExists(ctx, disk.VolumeID); err != nil {
		return nil, err
	}
	targets, revision, err := c.targets.Shared(ctx, c.kv)
	if err != nil {
		return nil, err
	}
	stays, err := c.guardNotForwarded(ctx, ImagePlace{disk.VolumeID, disk.Path})
	if err != nil {
		return nil, err
	}
	id, err := disk.identity(targets)
	if err != nil {
		return nil, err
	}
	_, err = t.insert(LUN{VolumeID: disk.VolumeID, Path: disk.Path, NAA: id.NAA, Serial: id.Serial}, 0)
	return []clientv3.Cmp{
		identityGuard(revision), store.Present(store.VolumeKeys + disk.VolumeID), stays,
	}, err
}

// Detach applies change to a target, and deletes the target if that empties its allow list. It
// reports whether the list got shorter. A missing target is no error. change may run several times.
func (c *Catalog) Detach(ctx context.Context, name string, change func(*Target) error) (removed bool, err error) {
	err = store.RetryOnConflict(func() (bool, error) {
		removed = false
		r, err := store.Get[Target](ctx, c.kv, store.TargetKeys+name)
		if errors.Is(err, store.ErrNotFound) {
			return true, nil
		}
		if err != nil {
			return false, err
		}
		before := len(r.Value.Allow)
		if err := change(&r.Value); err != nil {
			return false, err
		}
		removed = len(r.Value.Allow) < before
		op := clientv3.OpDelete(r.Key)
		if len(r.Value.Allow) > 0 {
			if op, err = r.PutOp(); err != nil {
				return false, err
			}
		}
		return c.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, op)
	})
	return removed, err
}
