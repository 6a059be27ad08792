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

	// RequireEncryption refuses an SMB server that does not encrypt the traffic. It needs the feature protection-choice.
	RequireEncryption bool `json:"requireEncryption,omitempty"`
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
		return s.kv.Put(ctx, store.DestinationKeys+d.Name, next, store.UnchangedSince(store.DestinationKeys, revision))
	})
}

// Remove deletes a destination, provided that check accepts the schedules that exist at that moment. A destination with
// a passphrase joins the removed ones. It replaces one of its name only if checkReplace accepts that.
func (s *DestinationStore) Remove(
	ctx context.Context, name string, check func([]Schedule) error, checkReplace func(old, next Destination) error,
) error {
	return store.RetryOnConflict(func() (bool, error) {
		schedules, revision, err := store.List[Schedule](ctx, s.kv, store.ScheduleKeys)
		if err != nil {
			return false, err
		}
		if err := check(store.Values(schedules)); err != nil {
			return false, err
		}
		d, err := store.Get[Destination](ctx, s.kv, store.DestinationKeys+name)
		if err != nil {
			return false, err
		}
		guards := []clientv3.Cmp{store.UnchangedSince(store.ScheduleKeys, revision), d.Unchanged(),
			store.UnchangedSince(store.RemovedDestinationKeys, revision)}
		ops := []clientv3.Op{clientv3.OpDelete(d.Key)}
		if len(d.Value.SealedPassphrase) > 0 {
			keep, err := s.keepPassphrase(ctx, d.Value, checkReplace)
			if err != nil {
				return false, err
			}
			ops = append(ops, keep)
		}
		return s.kv.Commit(ctx, guards, ops...)
	})
}

func (s *DestinationStore) keepPassphrase(
	ctx context.Context, d Destination, checkReplace func(old, next Destination) error,
) (clientv3.Op, error) {
	removed, err := s.Removed(ctx)
	if err != nil {
		return clientv3.Op{}, err
	}
	if i := slices.IndexFunc(removed, func(old Destination) bool { return old.Name == d.Name }); i >= 0 {
		err = checkReplace(removed[i], d)
	} else if len(removed) >= MaxDestinations {
		err = fmt.Errorf("%w: at most %d passphrases of removed destinations; purge one with "+
			"`lunarctl backup destination purge`", store.ErrFull, MaxDestinations)
	}
	if err != nil {
		return clientv3.Op{}, err
	}
	d.Sealed = nil
	return store.PutOp(store.RemovedDestinationKeys+d.Name, d)
}

// Removed returns the removed destinations whose passphrases are kept, sorted by name.
func (s *DestinationStore) Removed(ctx context.Context) ([]Destination, error) {
	stored, _, err := store.List[Destination](ctx, s.kv, store.RemovedDestinationKeys)
	return store.Values(stored), err
}

// Purge deletes the passphrase of a removed destination.
func (s *DestinationStore) Purge(ctx context.Context, name string) error {
	_, err := s.kv.Commit(ctx, nil, clientv3.OpDelete(store.RemovedDestinationKeys+name))
	return err
}
