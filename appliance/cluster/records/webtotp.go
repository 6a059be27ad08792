package records

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// WebTOTP is the second factor of an account.
type WebTOTP struct {
	Sealed   []byte `json:"sealed"`   // the shared secret, sealed by members.Keyring
	LastStep int64  `json:"lastStep"` // the time step of the last accepted code
	Failures int    `json:"failures"` // wrong codes since then
	Failed   int64  `json:"failed"`   // Unix time of the last wrong code
}

// HasTOTP reports whether a sign-in needs a code.
func (u *WebUser) HasTOTP() bool { return u.TOTP != nil }

// SetTOTP sets the second factor, or removes it if totp is nil.
func (u *WebUser) SetTOTP(totp *WebTOTP) {
	u.TOTP = totp
	u.Changed = time.Now().UTC()
}

// UpdateWebUser changes an account atomically. It returns ErrNotFound for an unknown name.
func (c *Catalog) UpdateWebUser(ctx context.Context, name string, change func(*WebUser) error) error {
	_, err := store.Update(ctx, c.kv, store.WebUserKeys+name, func(u *WebUser) ([]clientv3.Cmp, error) {
		return nil, change(u)
	})
	if err != nil {
		return fmt.Errorf("cluster: web user %s: %w", name, err)
	}
	return nil
}
