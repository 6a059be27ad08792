package records

import (
	"context"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// WaitingSetup has the hooks, schedules and tokens that came with a volume and wait for approval. It has a key
// of its own, which nothing that runs or checks those reads, in any release.
type WaitingSetup struct {
	Hooks     map[string]Hook `json:"hooks,omitempty"` // by the image's path
	Schedules []Schedule      `json:"schedules,omitempty"`
	Tokens    []AccessToken   `json:"tokens,omitempty"` // without their volumes
}

// Empty reports whether nothing waits.
func (w *WaitingSetup) Empty() bool { return len(w.Hooks)+len(w.Schedules)+len(w.Tokens) == 0 }

// WaitingStore reads and writes each volume's WaitingSetup.
type WaitingStore struct{ kv *store.KV }

// WaitingStore returns the store of what waits for approval.
func (c *Catalog) WaitingStore() *WaitingStore { return &WaitingStore{c.kv} }

// All returns what waits, by volume ID. The volume may have been ejected.
func (ws *WaitingStore) All(ctx context.Context) (map[string]WaitingSetup, error) {
	stored, _, err := store.List[WaitingSetup](ctx, ws.kv, store.WaitingKeys)
	out := make(map[string]WaitingSetup, len(stored))
	for _, r := range stored {
		out[strings.TrimPrefix(r.Key, store.WaitingKeys)] = r.Value
	}
	return out, err
}

// Get returns what waits for one volume, which may be nothing.
func (ws *WaitingStore) Get(ctx context.Context, volumeID string) (WaitingSetup, error) {
	r, err := ws.read(ctx, volumeID)
	return r.Value, err
}

func (ws *WaitingStore) read(ctx context.Context, volumeID string) (store.Record[WaitingSetup], error) {
	return store.GetOrEmpty[WaitingSetup](ctx, ws.kv, store.WaitingKeys+volumeID)
}

// Update changes what waits for a volume; change may run several times.
func (ws *WaitingStore) Update(ctx context.Context, volumeID string, change func(*WaitingSetup) error) error {
	return store.RetryOnConflict(func() (bool, error) {
		r, err := ws.read(ctx, volumeID)
		if err == nil {
			err = change(&r.Value)
		}
		op := clientv3.OpDelete(r.Key)
		if err == nil && !r.Value.Empty() {
			op, err = r.PutOp()
		}
		if err != nil {
			return false, err
		}
		return ws.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, op)
	})
}
