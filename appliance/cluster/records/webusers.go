package records

import (
	"context"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxWebUsers bounds the number of web console accounts.
const MaxWebUsers = 256

// WebUser is an account for the web console, valid on every node.
type WebUser struct {
	Name    string    `json:"name"`
	Role    string    `json:"role"`
	Hash    string    `json:"hash"` // of the password; package web makes and checks it
	Changed time.Time `json:"changed"`
	TOTP    *WebTOTP  `json:"totp,omitempty"`

	Revision int64 `json:"-"` // changes with every update
}

// WebUsers returns the accounts, sorted by name.
func (c *Catalog) WebUsers(ctx context.Context) ([]WebUser, error) {
	stored, _, err := store.List[WebUser](ctx, c.kv, store.WebUserKeys)
	if err != nil {
		return nil, fmt.Errorf("cluster: list web users: %w", err)
	}
	return store.Values(stored), nil
}

// WebUser returns the named account, or ErrNotFound.
func (c *Catalog) WebUser(ctx context.Context, name string) (WebUser, error) {
	r, err := store.Get[WebUser](ctx, c.kv, store.WebUserKeys+name)
	if err != nil {
		return WebUser{}, fmt.Errorf("cluster: web user %s: %w", name, err)
	}
	r.Value.Revision = r.Revision
	return r.Value, nil
}

func hasWebUser(all []store.Record[WebUser], name string) bool {
	return slices.ContainsFunc(all, func(r store.Record[WebUser]) bool { return r.Value.Name == name })
}

// AddWebUser stores a new account, and voids the one-time password. It returns ErrExists if the name is taken.
func (c *Catalog) AddWebUser(ctx context.Context, u WebUser) error {
	u.Changed = time.Now().UTC()
	op, err := store.PutOp(store.WebUserKeys+u.Name, &u)
	if err != nil {
		return fmt.Errorf("cluster: add web user: %w", err)
	}
	err = store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[WebUser](ctx, c.kv, store.WebUserKeys)
		switch {
		case err != nil:
			return false, err
		case hasWebUser(all, u.Name):
			return false, store.ErrExists
		case len(all) >= MaxWebUsers:
			return false, fmt.Errorf("%w: at most %d", store.ErrFull, MaxWebUsers)
		}
		guards := []clientv3.Cmp{store.Absent(store.WebUserKeys + u.Name), store.UnchangedSince(store.WebUserKeys, revision)}
		return c.kv.Commit(ctx, guards, op, clientv3.OpDelete(store.WebPasswordKey))
	})
	if err != nil {
		return fmt.Errorf("cluster: add web user %s: %w", u.Name, err)
	}
	return nil
}

// SetWebUserHash changes an account's password hash. It returns ErrNotFound for an unknown name.
func (c *Catalog) SetWebUserHash(ctx context.Context, name, hash string) error {
	return c.UpdateWebUser(ctx, name, func(u *WebUser) error {
		u.Hash = hash
		u.Changed = time.Now().UTC()
		return nil
	})
}

// RemoveWebUser deletes an account. It returns ErrNotFound for an unknown name.
func (c *Catalog) RemoveWebUser(ctx context.Context, name string) error {
	ok, err := c.kv.Commit(ctx, []clientv3.Cmp{store.Present(store.WebUserKeys + name)}, clientv3.OpDelete(store.WebUserKeys+name))
	if err == nil && !ok {
		err = store.ErrNotFound
	}
	if err != nil {
		return fmt.Errorf("cluster: remove web user %s: %w", name, err)
	}
	return nil
}
