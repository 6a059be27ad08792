package records

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

const (
	maxEjected = 256 // histories of ejected volumes; the oldest is forgotten
	maxRetired = 16  // replaced LUNs in a history

	// epochGap is the number of epochs that stay unused when a volume returns or gets another disk. So
	// a node can tell that the epoch after one that it knows belongs to the disk that it has open.
	epochGap = 1
)

// VolumeHistory is what a cluster remembers of a volume beyond its record, also once it is ejected.
// It has a key of its own, which older releases leave alone.
type VolumeHistory struct {
	Last    Volume    `json:"last"`              // the record when the history was written
	Ejected time.Time `json:"ejected,omitzero"`  // zero while the cluster has the volume
	Retired []string  `json:"retired,omitempty"` // the WWIDs of its replaced LUNs

	Written []string `json:"written,omitempty"` // hashes of the last setups stored on its disk
	Tokens  []string `json:"tokens,omitempty"`  // IDs of the tokens that it has had
}

// DeriveVolumeID returns the ID of a file system that has never been a volume.
func DeriveVolumeID(uuid string) string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(uuid))) }

// VolumeHistories returns all histories, the one that was written last first.
func (c *Catalog) VolumeHistories(ctx context.Context) ([]VolumeHistory, error) {
	stored, err := c.storedHistories(ctx)
	return store.Values(stored), err
}

func (c *Catalog) storedHistories(ctx context.Context) ([]store.Record[VolumeHistory], error) {
	stored, _, err := store.List[VolumeHistory](ctx, c.kv, store.VolumeHistoryKeys,
		clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend))
	return stored, err
}

// VolumeHistory returns a volume's history, which may be empty.
func (c *Catalog) VolumeHistory(ctx context.Context, id string) (VolumeHistory, error) {
	h, err := c.storedHistory(ctx, id)
	return h.Value, err
}

func (c *Catalog) storedHistory(ctx context.Context, id string) (store.Record[VolumeHistory], error) {
	return store.GetOrEmpty[VolumeHistory](ctx, c.kv, store.VolumeHistoryKeys+id)
}

// historyOp returns the operation that stores h.
func historyOp(h *store.Record[VolumeHistory]) (clientv3.Op, error) {
	if h.Revision == 0 {
		return store.PutOp(h.Key, &h.Value)
	}
	return h.PutOp()
}

// UpdateVolumeHistory changes the history of a volume of the cluster; change may run several times.
func (c *Catalog) UpdateVolumeHistory(ctx context.Context, id string, change func(*VolumeHistory)) error {
	return store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id)
		if err != nil {
			return false, err
		}
		h, err := c.storedHistory(ctx, id)
		if err != nil {
			return false, err
		}
		h.Value.Last = r.Value
		change(&h.Value)
		op, err := historyOp(&h)
		if err != nil {
			return false, err
		}
		return c.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged(), h.Unchanged()}, op)
	})
}

// resume gives a volume that returns its settings, and an epoch beyond all that it has had.
func (h *VolumeHistory) resume(v *Volume) {
	last := &h.Last
	v.Epoch = max(v.Epoch, last.Epoch+epochGap)
	v.VolumeSettings = last.VolumeSettings
	v.Images, v.FolderLimits = last.Images, last.FolderLimits
	v.Redirected = last.Redirected
	v.UnfinishedBackups = last.UnfinishedBackups
	v.DamageFound = last.DamageFound
	v.Repaired = last.Repaired
}

// RaiseHistoryEpochs adds to the epoch in each history, and keeps their order.
func (c *Catalog) RaiseHistoryEpochs(ctx context.Context, by uint64) error {
	all, err := c.storedHistories(ctx)
	raise := func(h *VolumeHistory) ([]clientv3.Cmp, error) { h.Last.Epoch += by; return nil, nil }
	for i := len(all) - 1; i >= 0 && err == nil; i-- {
		_, err = store.Update(ctx, c.kv, all[i].Key, raise)
	}
	return err
}

// ejectionOps returns the operations that remember an ejected volume, and their condition.
func (c *Catalog) ejectionOps(ctx context.Context, v *Volume) ([]clientv3.Op, clientv3.Cmp, error) {
	h, err := c.storedHistory(ctx, v.ID)
	if err != nil {
		return nil, h.Unchanged(), err
	}
	others, err := c.storedHistories(ctx)
	if err != nil {
		return nil, h.Unchanged(), err
	}
	h.Value.Last, h.Value.Ejected = *v, time.Now().UTC()
	op, err := historyOp(&h)
	ops := []clientv3.Op{op}
	others = slices.DeleteFunc(others, func(o store.Record[VolumeHistory]) bool {
		return o.Value.Ejected.IsZero() || o.Key == h.Key
	})
	if len(others) >= maxEjected {
		ops = append(ops, clientv3.OpDelete(others[len(others)-1].Key))
	}
	return ops, h.Unchanged(), err
}

// ReplaceVolumeDisk gives a volume the WWID, UUID, Device and AllowUnfenced of disk, and ends Ejecting. It returns
// ErrInUse unless the volume is Ejecting and without a coordinator, and ErrExists if another volume uses that LUN.
func (c *Catalog) ReplaceVolumeDisk(ctx context.Context, id string, disk Volume) (Volume, error) {
	v, err := c.changeDisk(ctx, id, func(v *Volume, h *VolumeHistory) {
		if v.WWID != disk.WWID {
			retired := slices.DeleteFunc(h.Retired, func(wwid string) bool { return wwid == disk.WWID })
			retired = append(retired, v.WWID)
			h.Retired = retired[max(0, len(retired)-maxRetired):]
		}
		if v.UUID != disk.UUID {
			v.PendingRepair, v.UnfinishedBackups = nil, nil
			v.Repaired, v.DamageFound = false, false
		}
		v.WWID, v.UUID, v.Device = disk.WWID, disk.UUID, disk.Device
		v.AllowUnfenced, v.ChangedUnmounted = disk.AllowUnfenced, true
		v.Restored = false // the caller has checked the disk's owner
	})
	if err != nil {
		return v, fmt.Errorf("cluster: replace the disk of volume %s: %w", id, err)
	}
	return v, nil
}

// SetVolumeLUN records that a volume has moved to another LUN, under the conditions of ReplaceVolumeDisk.
func (c *Catalog) SetVolumeLUN(ctx context.Context, id, wwid, device string) (Volume, error) {
	v, err := c.changeDisk(ctx, id, func(v *Volume, _ *VolumeHistory) { v.WWID, v.Device = wwid, device })
	if err != nil {
		return v, fmt.Errorf("cluster: volume %s to LUN %s: %w", id, wwid, err)
	}
	return v, nil
}

// changeDisk commits change and ends Ejecting, so that every node opens the volume anew.
func (c *Catalog) changeDisk(
	ctx context.Context, id string, change func(*Volume, *VolumeHistory),
) (v Volume, err error) {
	err = store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Volume](ctx, c.kv, store.VolumeKeys+id)
		if err != nil {
			return false, err
		}
		h, err := c.storedHistory(ctx, id)
		if err != nil {
			return false, err
		}
		old := r.Value.WWID
		// Nodes that follow a term of the old disk would apply its layouts to the new one.
		seat := store.CoordinatorKeys + id
		if err = c.checkAbsent(ctx, seat, "a coordinator"); errors.Is(err, store.ErrExists) || !r.Value.Ejecting {
			return false, fmt.Errorf("%w: its nodes have not released it", store.ErrInUse)
		} else if err != nil {
			return false, err
		}
		change(&r.Value, &h.Value)
		r.Value.Ejecting = false
		guards := []clientv3.Cmp{store.Absent(seat)}
		var ops []clientv3.Op
		if wwid := r.Value.WWID; wwid != old {
			if err := c.checkAbsent(ctx, store.WWIDKeys+wwid, "a volume on LUN "+wwid); err != nil {
				return false, err
			}
			guards = append(guards, store.Absent(store.WWIDKeys+wwid))
			ops = append(ops, clientv3.OpDelete(store.WWIDKeys+old), clientv3.OpPut(store.WWIDKeys+wwid, id))
		}
		r.Value.Created = time.Now().UTC()
		r.Value.Epoch += epochGap
		v, h.Value.Last = r.Value, r.Value
		record, err := r.PutOp()
		history, historyErr := historyOp(&h)
		if err := errors.Join(err, historyErr); err != nil {
			return false, err
		}
		return c.kv.Commit(ctx, append(guards, r.Unchanged(), h.Unchanged()), append(ops, record, history)...)
	})
	return v, err
}
