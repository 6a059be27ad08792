package records

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxDestinations bounds the named backup destinations of a cluster.
const MaxDestinations = 32

// Destination is a named backup destination. Package named interprets it.
type Destination struct {
	Name     string          `json:"name"`
	Settings json.RawMessage `json:"settings"`
	Sealed   []byte          `json:"sealed"` // its secret, sealed by members.Keyring

	SealedPassphrase []byte `json:"sealedPassphrase,omitempty"` // encrypts its backups
	RootPassphrase   bool   `json:"rootPassphrase,omitempty"`   // root has given the passphrase, not the console
}

// DestinationStore reads and writes named backup destinations.
type DestinationStore struct{ kv *store.KV }

// DestinationStore returns the store of named backup destinations.
func (c *Catalog) DestinationStore() *DestinationStore { return &DestinationStore{c.kv} }

// List returns the destinations, sorted by name.
func (s *DestinationStore) List(ctx context.Context) ([]Destination, error) {
	stored, _, err := store.List[Destination](ctx, s.kv, store.DestinationKeys)
	return store.Values(stored), err
}

// Put stores a destination. If the name is taken, it stores what replace makes of the existing record.
func (s *DestinationStore) Put(
	ctx context.Context, d Destination, replace func(old Destination) (Destination, error),
) error {
	return store.RetryOnConflict(func() (bool, error) {
		stored, revision, err := store.List[Destination](ctx, s.kv, store.DestinationKeys)
		all := store.Values(stored)
		i := slices.IndexFunc(all, func(old Destination) bool { return old.Name == d.Name })
		next := d
		switch {
		case err != nil:
			return false, err
		case i >= 0:
			if next, err = replace(all[i]); err != nil {
				return false, err
			}
		case len(stored) >= MaxDestinations:
			return false, fmt.Errorf("%w: at most %d backup destinations", store.ErrFull, MaxDestinations)
		}
		op, err := store.PutOp(store.DestinationKeys+d.Name, next)
		if err != nil {
			return false, err
		}
		return s.kv.Commit(ctx, []clientv3.Cmp{store.UnchangedSince(store.DestinationKeys, revision)}, op)
	})
}

// Remove deletes a destination, provided that check accepts the schedules that exist at that moment.
func (s *DestinationStore) Remove(ctx context.Context, name string, check func([]Schedule) error) error {
	return store.RetryOnConflict(func() (bool, error) {
		schedules, revision, err := store.List[Schedule](ctx, s.kv, store.ScheduleKeys)
		if err != nil {
			return false, err
		}
		if err := check(store.Values(schedules)); err != nil {
			return false, err
		}
		unchanged := []clientv3.Cmp{store.UnchangedSince(store.ScheduleKeys, revision)}
		return s.kv.Commit(ctx, unchanged, clientv3.OpDelete(store.DestinationKeys+name))
	})
}
