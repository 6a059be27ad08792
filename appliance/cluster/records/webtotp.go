package records

import (
	"context"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// totpMark precedes the password hash of an account with TOTP.
//
// Release 0.7 ignores the TOTP field, and would admit the user by password alone. Requiring the feature at enrollment
// is not enough, because a node can be rolled back or join later. Such a node cannot parse a marked hash, and refuses
// the sign-in. TestTOTPAfterARollback shows it with that release.
const totpMark = "totp:"

// WebTOTP is the second factor of an account.
type WebTOTP struct {
	Sealed   []byte `json:"sealed"`   // the shared secret, sealed by members.Keyring
	LastStep int64  `json:"lastStep"` // the time step of the last accepted code
	Failures int    `json:"failures"` // wrong codes since then
	Failed   int64  `json:"failed"`   // Unix time of the last wrong code
}

// HasTOTP reports whether a sign-in needs a code.
func (u *WebUser) HasTOTP() bool { return u.TOTP != nil || strings.HasPrefix(u.Hash, totpMark) }

// PasswordHash returns the hash without totpMark.
func (u *WebUser) PasswordHash() string { return strings.TrimPrefix(u.Hash, totpMark) }

// SetTOTP sets the second factor, or removes it if totp is nil.
func (u *WebUser) SetTOTP(totp *WebTOTP) {
	u.Hash = u.PasswordHash()
	u.TOTP = totp
	u.Changed = time.Now().UTC()
}

// UpdateWebUser changes an account atomically. It returns ErrNotFound for an unknown name.
func (c *Catalog) UpdateWebUser(ctx context.Context, name string, change func(*WebUser) error) error {
	_, err := store.Update(ctx, c.kv, store.WebUserKeys+name, func(u *WebUser) ([]clientv3.Cmp, error) {
		err := change(u)
		if u.TOTP != nil {
			u.Hash = totpMark + u.PasswordHash()
		}
		return nil, err
	})
	if err != nil {
		return fmt.Errorf("cluster: web user %s: %w", name, err)
	}
	return nil
}
