package records

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// WebSetupStore holds the permission for browser setup and the hash of the valid one-time password. A node that joins
// a cluster abandons its database, and so takes neither of them into that cluster.
type WebSetupStore struct{ kv *store.KV }

// WebSetupStore returns the records of browser setup.
func (c *Catalog) WebSetupStore() WebSetupStore { return WebSetupStore{c.kv} }

// WebSetupLife is how long browser setup stays on.
const WebSetupLife = 24 * time.Hour

// WebSetup is the state of browser setup. It has a remaining time instead of a deadline, because the clock of a new
// appliance may jump by years when it is first synchronized. An etcd lease would begin anew with every leader.
type WebSetup struct {
	On   bool
	Left time.Duration
	// Revoking means that browser setup is off, but its join tokens may still exist.
	Revoking bool
	Version  WebSetupVersion
}

// WebSetupVersion changes with every write of a WebSetup.
type WebSetupVersion struct{ on, left int64 }

// Get returns the state of browser setup.
func (s WebSetupStore) Get(ctx context.Context) (WebSetup, error) {
	on, err := store.GetOrEmpty[bool](ctx, s.kv, store.WebSetupKey)
	if err != nil {
		return WebSetup{}, err
	}
	left, err := store.Get[time.Duration](ctx, s.kv, store.WebSetupLeftKey)
	counted := err == nil
	if errors.Is(err, store.ErrNotFound) {
		left.Value = WebSetupLife // a release without the expiry has turned it on
	} else if err != nil {
		return WebSetup{}, err
	}
	version := WebSetupVersion{on.Revision, left.Revision}
	return WebSetup{On: on.Value, Left: left.Value, Revoking: counted && !on.Value, Version: version}, nil
}

// Replace stores next, unless the state has changed since it had next.Version. It reports whether it has.
func (s WebSetupStore) Replace(ctx context.Context, next WebSetup) (bool, error) {
	on, err := store.PutOp(store.WebSetupKey, next.On)
	if err != nil {
		return false, err
	}
	left := clientv3.OpDelete(store.WebSetupLeftKey)
	if next.On || next.Revoking {
		if left, err = store.PutOp(store.WebSetupLeftKey, next.Left); err != nil {
			return false, err
		}
	}
	return s.kv.Commit(ctx, []clientv3.Cmp{
		clientv3.Compare(clientv3.ModRevision(store.WebSetupKey), "=", next.Version.on),
		clientv3.Compare(clientv3.ModRevision(store.WebSetupLeftKey), "=", next.Version.left),
	}, on, left)
}

// WebSetupIsOn is the condition that browser setup is on.
func WebSetupIsOn() clientv3.Cmp {
	return clientv3.Compare(clientv3.Value(store.WebSetupKey), "=", "true")
}

// PasswordHash returns the hash of the valid one-time password, or "".
func (s WebSetupStore) PasswordHash(ctx context.Context) (string, error) {
	r, err := store.GetOrEmpty[string](ctx, s.kv, store.WebPasswordKey)
	return r.Value, err
}

// SetPasswordHash replaces the valid one-time password.
func (s WebSetupStore) SetPasswordHash(ctx context.Context, hash string) error {
	_, err := s.kv.Put(ctx, store.WebPasswordKey, hash)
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
