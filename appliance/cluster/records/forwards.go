package records

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxForwards bounds the forwards of a cluster. Whoever adds a move with Forward keeps to it.
const MaxForwards = 16384

// Forward leads from the earlier names of an image to its place, for callers that keep a name for good. Such an
// image keeps its path. No volume is in two forwards of one path.
type Forward struct {
	ImagePlace
	Former []FormerVolume `json:"former"` // that it has left, each once and the first first; never empty
}

// FormerVolume is a volume with the name that it had then. It may have been ejected since.
type FormerVolume struct {
	ID   string `json:"id"`
	Name string `json:"name"`
}

// Concerns reports whether the image is on a volume or has left it, or has left one of that name.
func (f *Forward) Concerns(id, name string) bool {
	return f.VolumeID == id ||
		slices.ContainsFunc(f.Former, func(v FormerVolume) bool { return v.ID == id || v.Name == name })
}

func forwardPrefix(path string) string {
	if path == "" {
		return store.ForwardKeys
	}
	return fmt.Sprintf("%s%.16x/", store.ForwardKeys, sha256.Sum256([]byte(path)))
}

func (f *Forward) key() string { return forwardPrefix(f.Path) + f.Former[0].ID }

// Forwards returns those of the images with that path, or all if it is empty.
func (ms *MoveStore) Forwards(ctx context.Context, path string) ([]Forward, error) {
	stored, _, err := store.List[Forward](ctx, ms.kv, forwardPrefix(path))
	return store.Values(stored), err
}

// DeleteForward deletes a forward. It returns ErrConflict if its image has moved on.
func (ms *MoveStore) DeleteForward(ctx context.Context, f *Forward) error {
	r, err := store.Get[Forward](ctx, ms.kv, f.key())
	if err != nil {
		return err
	}
	deleted := false
	if r.Value.VolumeID == f.VolumeID {
		deleted, err = ms.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, clientv3.OpDelete(r.Key))
	}
	if !deleted {
		return cmp.Or(err, store.ErrConflict)
	}
	return nil
}

// guardNotForwarded refuses a place that its image has left, and returns the condition under which that stays so.
func (c *Catalog) guardNotForwarded(ctx context.Context, place ImagePlace) (clientv3.Cmp, error) {
	all, revision, err := store.List[Forward](ctx, c.kv, forwardPrefix(place.Path))
	for _, r := range all {
		if r.Value.VolumeID != place.VolumeID && r.Value.Concerns(place.VolumeID, "") {
			err = fmt.Errorf("the image has just moved to another volume: %w", store.ErrUnavailable)
		}
	}
	return store.UnchangedSince(forwardPrefix(place.Path), revision), err
}

// swapForward adds to a swap that the image's earlier names lead to its new place.
func (ms *MoveStore) swapForward(ctx context.Context, txn *moveTransaction, m *Move, from, to *Volume) error {
	if !m.Forward {
		return nil
	}
	all, revision, err := store.List[Forward](ctx, ms.kv, forwardPrefix(m.From.Path))
	if err != nil {
		return err
	}
	var own store.Record[Forward]
	for _, r := range all {
		if r.Value.ImagePlace == m.From {
			own = r
		} else if r.Value.Concerns(from.ID, from.Name) || r.Value.Concerns(to.ID, to.Name) {
			return fmt.Errorf("the source or destination name is %w: it refers to another Kubernetes volume",
				store.ErrInUse)
		}
	}
	if left := (FormerVolume{from.ID, from.Name}); !slices.Contains(own.Value.Former, left) {
		own.Value.Former = append(own.Value.Former, left)
	}
	own.Value.ImagePlace = m.To
	own.Key = own.Value.key()
	txn.guards = append(txn.guards, store.UnchangedSince(forwardPrefix(m.From.Path), revision))
	return putBack(txn, &own)
}

// RestoreForward stores a forward from a backup or another site. It replaces the forwards that concern the same
// volumes if stale accepts them, and otherwise returns ErrInUse.
func (ms *MoveStore) RestoreForward(ctx context.Context, f Forward, stale func(*Forward) bool) error {
	return store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[Forward](ctx, ms.kv, forwardPrefix(f.Path))
		if err != nil {
			return false, err
		}
		var ops []clientv3.Op
		for _, r := range all {
			shared := func(v FormerVolume) bool { return r.Value.Concerns(v.ID, v.Name) }
			switch {
			case r.Value.ImagePlace == f.ImagePlace:
				return true, nil
			case !r.Value.Concerns(f.VolumeID, "") && !slices.ContainsFunc(f.Former, shared):
			case !stale(&r.Value):
				return false, store.ErrInUse
			case r.Key != f.key():
				ops = append(ops, clientv3.OpDelete(r.Key))
			}
		}
		targets, targetsRevision, err := store.List[Target](ctx, ms.kv, store.TargetKeys+store.AttachedPrefix)
		attached := func(t store.Record[Target]) bool { l, _ := t.Value.LUN(0); return l.Place() == f.ImagePlace }
		if err != nil || slices.ContainsFunc(targets, attached) { // a forward would change the name of its target
			return false, cmp.Or(err, store.ErrInUse)
		}
		op, err := store.PutOp(f.key(), f)
		if err != nil {
			return false, err
		}
		return ms.kv.Commit(ctx, []clientv3.Cmp{
			store.UnchangedSince(forwardPrefix(f.Path), revision),
			store.UnchangedSince(store.TargetKeys+store.AttachedPrefix, targetsRevision),
		}, append(ops, op)...)
	})
}
