package records

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// WebSetupStore holds the permission for browser setup and the hash of the valid one-time password. A node that joins
// a cluster abandons its database, and so takes neither of them into that cluster.
type WebSetupStore struct{ kv *store.KV }

// WebSetupStore returns the records of browser setup.
func (c *Catalog) WebSetupStore() WebSetupStore { return WebSetupStore{c.kv} }

// Allowed reports whether browser setup is on.
func (s WebSetupStore) Allowed(ctx context.Context) (bool, error) {
	r, err := store.Get[bool](ctx, s.kv, store.WebSetupKey)
	if errors.Is(err, store.ErrNotFound) {
		return false, nil
	}
	return r.Value, err
}

// SetAllowed turns browser setup on or off.
func (s WebSetupStore) SetAllowed(ctx context.Context, on bool) error {
	return s.put(ctx, store.WebSetupKey, on)
}

// PasswordHash returns the hash of the valid one-time password, or "".
func (s WebSetupStore) PasswordHash(ctx context.Context) (string, error) {
	r, err := store.Get[string](ctx, s.kv, store.WebPasswordKey)
	if errors.Is(err, store.ErrNotFound) {
		return "", nil
	}
	return r.Value, err
}

// SetPasswordHash replaces the valid one-time password.
func (s WebSetupStore) SetPasswordHash(ctx context.Context, hash string) error {
	return s.put(ctx, store.WebPasswordKey, hash)
}

func (s WebSetupStore) put(ctx context.Context, key string, value any) error {
	op, err := store.PutOp(key, value)
	if err == nil {
		_, err = s.kv.Commit(ctx, nil, op)
	}
	return err
}

// Redeem consumes the one-time password and stores the account, replacing an account of the same name. It returns
// ErrNotFound if hash is not that of the valid password.
//
// Both changes are one transaction. Otherwise a power cut between them would either leave a node with no password and
// no administrator, or let the password create a second administrator.
func (s WebSetupStore) Redeem(ctx context.Context, hash string, u WebUser) error {
	put, err := store.PutOp(store.WebUserKeys+u.Name, &u)
	if err != nil {
		return err
	}
	return store.RetryOnConflict(func() (bool, error) {
		valid, err := store.Get[string](ctx, s.kv, store.WebPasswordKey)
		if err != nil {
			return false, err
		}
		if valid.Value != hash {
			return false, store.ErrNotFound
		}
		users, revision, err := store.List[WebUser](ctx, s.kv, store.WebUserKeys)
		if err != nil {
			return false, err
		}
		if len(users) >= MaxWebUsers && !hasWebUser(users, u.Name) {
			return false, fmt.Errorf("web users: %w: at most %d", store.ErrFull, MaxWebUsers)
		}
		guards := []clientv3.Cmp{valid.Unchanged(), store.UnchangedSince(store.WebUserKeys, revision)}
		return s.kv.Commit(ctx, guards, put, clientv3.OpDelete(store.WebPasswordKey))
	})
}
