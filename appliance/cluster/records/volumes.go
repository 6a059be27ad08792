package records

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// Volumes lists the volumes, ordered by name.
func (c *Catalog) Volumes(ctx context.Context) ([]Volume, error) {
	stored, _, err := store.List[Volume](ctx, c.kv, store.VolumeKeys)
	if err != nil {
		return nil, fmt.Errorf("cluster: list volumes: %w", err)
	}
	volumes := store.Values(stored)
	slices.SortFunc(volumes, func(a, b Volume) int { return cmp.Compare(a.Name, b.Name) })
	return volumes, nil
}

// Volume reads one volume's record.
func (c *Catalog) Volume(ctx context.Context, id string) (Volume, error) {
	r, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id)
	if err != nil {
		return Volume{}, fmt.Errorf("cluster: volume %s: %w", id, err)
	}
	return r.Value, nil
}

// AddVolume sets ID and Created and stores a new volume. It returns ErrExists if the name or WWID
// is taken.
func (c *Catalog) AddVolume(ctx context.Context, v Volume) (Volume, error) {
	v.ID, v.Created = store.NewID(), time.Now().UTC()
	record, err := store.PutOp(store.VolumeKeys+v.ID, &v)
	if err != nil {
		return v, fmt.Errorf("cluster: add volume: %w", err)
	}
	name, wwid := store.VolumeNameKeys+v.Name, store.WWIDKeys+v.WWID
	if err := c.kv.CheckSpace([]clientv3.Op{clientv3.OpPut(name, v.ID)}); err != nil {
		return v, fmt.Errorf("cluster: add volume: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := c.kv.Etcd.Txn(ctx).If(store.Absent(name), store.Absent(wwid)).
		Then(record, clientv3.OpPut(name, v.ID), clientv3.OpPut(wwid, v.ID)).
		Else(clientv3.OpGet(name)).Commit()
	switch {
	case err != nil:
		return v, fmt.Errorf("cluster: add volume: %w", store.Unavailable(err))
	case resp.Succeeded:
		return v, nil
	case len(resp.Responses[0].GetResponseRange().Kvs) > 0:
		return v, fmt.Errorf("cluster: add volume: a volume named %q %w", v.Name, store.ErrExists)
	}
	return v, fmt.Errorf("cluster: add volume: a volume on LUN %s %w", v.WWID, store.ErrExists)
}

// UpdateVolume changes a volume's record; change may run several times and must not touch ID,
// Name or WWID.
func (c *Catalog) UpdateVolume(ctx context.Context, id string, change func(*Volume) error) (Volume, error) {
	v, err := store.Update(ctx, c.kv, store.VolumeKeys+id, func(v *Volume) ([]clientv3.Cmp, error) { return nil, change(v) })
	if err != nil {
		return v, fmt.Errorf("cluster: update volume %s: %w", id, err)
	}
	return v, nil
}

// RenameVolume renames a volume. It returns ErrExists if the name is taken.
func (c *Catalog) RenameVolume(ctx context.Context, id, name string) error {
	err := store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id)
		if err != nil || r.Value.Name == name {
			return true, err
		}
		old := r.Value.Name
		r.Value.Name = name
		op, err := r.PutOp()
		if err != nil {
			return false, err
		}
		if err := c.checkNameFree(ctx, name); err != nil {
			return false, err
		}
		return c.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged(), store.Absent(store.VolumeNameKeys + name)},
			op, clientv3.OpDelete(store.VolumeNameKeys+old), clientv3.OpPut(store.VolumeNameKeys+name, id))
	})
	if err != nil {
		return fmt.Errorf("cluster: rename volume: %w", err)
	}
	return nil
}

func (c *Catalog) checkNameFree(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := c.kv.Etcd.Get(ctx, store.VolumeNameKeys+name, clientv3.WithCountOnly())
	if err != nil {
		return store.Unavailable(err)
	}
	if resp.Count > 0 {
		return fmt.Errorf("a volume named %q %w", name, store.ErrExists)
	}
	return nil
}

// RemoveVolume deletes a volume's record and election state. It returns ErrInUse while a target
// maps one of its images.
func (c *Catalog) RemoveVolume(ctx context.Context, id string) error {
	err := store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id)
		if err != nil {
			return false, err
		}
		targets, revision, err := store.List[Target](ctx, c.kv, store.TargetKeys)
		if err != nil {
			return false, err
		}
		for _, t := range targets {
			if i := slices.IndexFunc(t.Value.LUNs, func(l LUN) bool { return l.VolumeID == id }); i >= 0 {
				return false, fmt.Errorf("%w: target %s maps LUN %d to it", store.ErrInUse, t.Value.Name, t.Value.LUNs[i].Number)
			}
		}
		return c.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged(), store.UnchangedSince(store.TargetKeys, revision)},
			clientv3.OpDelete(r.Key), clientv3.OpDelete(store.VolumeNameKeys+r.Value.Name), clientv3.OpDelete(store.WWIDKeys+r.Value.WWID),
			clientv3.OpDelete(store.CoordinatorKeys+id), clientv3.OpDelete(store.SuccessionKeys+id))
	})
	if err != nil {
		return fmt.Errorf("cluster: remove volume: %w", err)
	}
	return nil
}

// SetVolumeLUN records that a volume has moved to another LUN, which no other volume may use.
func (c *Catalog) SetVolumeLUN(ctx context.Context, id, wwid, device string) (v Volume, err error) {
	err = store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id)
		if v = r.Value; err != nil || v.WWID == wwid {
			return true, err
		}
		v.WWID, v.Device = wwid, device
		changed := r
		changed.Value = v
		op, err := changed.PutOp()
		if err != nil {
			return false, err
		}
		return c.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged(), store.Absent(store.WWIDKeys + wwid)},
			op, clientv3.OpDelete(store.WWIDKeys+r.Value.WWID), clientv3.OpPut(store.WWIDKeys+wwid, id))
	})
	if err != nil {
		return v, fmt.Errorf("cluster: volume %s to LUN %s: %w", id, wwid, err)
	}
	return v, nil
}
