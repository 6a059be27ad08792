package records

import (
	"cmp"
	"context"
	"errors"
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

// MaxVolumes bounds the volumes of a cluster.
const MaxVolumes = 128

// CheckRoomForVolume returns ErrFull if AddVolume would do so now.
func (c *Catalog) CheckRoomForVolume(ctx context.Context) error {
	_, err := c.roomForVolume(ctx)
	return err
}

// roomForVolume counts the volumes, and returns the condition under which one more still fits.
func (c *Catalog) roomForVolume(ctx context.Context) (clientv3.Cmp, error) {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := c.kv.Etcd.Get(ctx, store.VolumeNameKeys, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return clientv3.Cmp{}, store.Unavailable(err)
	}
	if resp.Count >= MaxVolumes {
		return clientv3.Cmp{}, fmt.Errorf("%w: a cluster has at most %d volumes; grow a volume or eject a volume",
			store.ErrFull, MaxVolumes)
	}
	// A transaction adds at most one volume and takes one revision. So with n free places, volumes that are added in
	// the next n-1 revisions leave a place. Concurrent requests far from the limit therefore rarely conflict.
	return store.UnchangedSince(store.VolumeNameKeys, resp.Header.Revision+MaxVolumes-resp.Count-1), nil
}

// AddVolume sets Created, and the ID unless v has one, and stores a volume. One that has been here before
// gets its settings back. It returns ErrExists if the ID, name or WWID is taken, and ErrFull beyond MaxVolumes.
func (c *Catalog) AddVolume(ctx context.Context, v Volume) (Volume, error) {
	return c.addVolume(ctx, v, nil)
}

// AddMirroredVolume is AddVolume for a volume with an ID and the mirror m. It sets the WWID.
func (c *Catalog) AddMirroredVolume(ctx context.Context, v Volume, m Mirror) (Volume, error) {
	v.WWID = mirrorWWIDPrefix + v.ID
	return c.addVolume(ctx, v, &m)
}

func (c *Catalog) addVolume(ctx context.Context, v Volume, m *Mirror) (Volume, error) {
	v.ID, v.Created = cmp.Or(v.ID, store.NewID()), time.Now().UTC()
	key, name, wwid := store.VolumeKeys+v.ID, store.VolumeNameKeys+v.Name, store.WWIDKeys+v.WWID
	err := store.RetryOnConflict(func() (bool, error) {
		room, err := c.roomForVolume(ctx)
		if err != nil {
			return false, err
		}
		h, err := c.storedHistory(ctx, v.ID)
		if err != nil {
			return false, err
		}
		if h.Revision != 0 {
			h.Value.resume(&v)
		}
		h.Value.Last, h.Value.Ejected = v, time.Time{}
		record, err := store.PutOp(key, &v)
		history, historyErr := historyOp(&h)
		if err := errors.Join(err, historyErr); err != nil {
			return false, err
		}
		guards := []clientv3.Cmp{store.Absent(key), store.Absent(name), store.Absent(wwid), h.Unchanged(), room}
		ops := []clientv3.Op{record, history, clientv3.OpPut(name, v.ID), clientv3.OpPut(wwid, v.ID)}
		if m != nil {
			op, err := store.PutOp(store.MirrorKeys+v.ID, m)
			if err != nil {
				return false, err
			}
			ops = append(ops, op)
		}
		added, err := c.kv.Commit(ctx, guards, ops...)
		if added || err != nil {
			return added, err
		}
		if err := c.checkNameFree(ctx, v.Name); err != nil {
			return false, err
		}
		if err := c.checkAbsent(ctx, wwid, "a volume on LUN "+v.WWID); err != nil {
			return false, err
		}
		return false, c.checkAbsent(ctx, key, "a volume with this file system")
	})
	if err != nil {
		return v, fmt.Errorf("cluster: add volume: %w", err)
	}
	return v, nil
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
	return c.checkAbsent(ctx, store.VolumeNameKeys+name, fmt.Sprintf("a volume named %q", name))
}

// checkAbsent returns ErrExists if there is such a key, which stands for what.
func (c *Catalog) checkAbsent(ctx context.Context, key, what string) error {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := c.kv.Etcd.Get(ctx, key, clientv3.WithCountOnly())
	if err != nil {
		return store.Unavailable(err)
	}
	if resp.Count > 0 {
		return fmt.Errorf("%s %w", what, store.ErrExists)
	}
	return nil
}

// RemoveVolume moves a volume's record to its history, and deletes its election state. It returns
// ErrInUse while a target maps one of its images.
func (c *Catalog) RemoveVolume(ctx context.Context, id string) error {
	err := store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id)
		if err != nil {
			return false, err
		}
		targets, revision, err := c.targets.List(ctx, c.kv)
		if err != nil {
			return false, err
		}
		for _, t := range targets {
			if i := slices.IndexFunc(t.Value.LUNs, func(l LUN) bool { return l.VolumeID == id }); i >= 0 {
				return false, fmt.Errorf("%w: target %s maps LUN %d to it", store.ErrInUse, t.Value.Name, t.Value.LUNs[i].Number)
			}
		}
		ops, guard, err := c.ejectionOps(ctx, &r.Value)
		if err != nil {
			return false, err
		}
		for _, key := range []string{r.Key, store.VolumeNameKeys + r.Value.Name, store.WWIDKeys + r.Value.WWID,
			store.CoordinatorKeys + id, store.SuccessionKeys + id, store.MirrorKeys + id} {
			ops = append(ops, clientv3.OpDelete(key))
		}
		guards := []clientv3.Cmp{r.Unchanged(), guard, store.UnchangedSince(store.TargetKeys, revision)}
		return c.kv.Commit(ctx, guards, ops...)
	})
	if err != nil {
		return fmt.Errorf("cluster: remove volume: %w", err)
	}
	return nil
}
