package records

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// totpMark precedes the stored password hash of an account with TOTP. A node that ignores the TOTP field cannot parse
// such a hash, so it refuses the sign-in instead of accepting the password alone.
//
// Until 0.10: a 0.8 member still lets such a node join. Replace the mark and both JSON methods with a migration then.
const totpMark = "totp:"

// MarshalJSON implements json.Marshaler.
func (u WebUser) MarshalJSON() ([]byte, error) {
	type plain WebUser
	if u.HasTOTP() {
		u.Hash = totpMark + u.Hash
	}
	return json.Marshal(plain(u))
}

// UnmarshalJSON implements json.Unmarshaler. A marked account whose secret was dropped gets an empty secret, so that it
// admits nobody until its TOTP is reset.
func (u *WebUser) UnmarshalJSON(data []byte) error {
	type plain WebUser
	err := json.Unmarshal(data, (*plain)(u))
	hash, marked := strings.CutPrefix(u.Hash, totpMark)
	u.Hash = hash
	if marked && u.TOTP == nil {
		u.TOTP = &WebTOTP{}
	}
	return err
}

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
