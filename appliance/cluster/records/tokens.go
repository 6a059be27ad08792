package records

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxAPITokens bounds the tokens of the remote API.
const MaxAPITokens = 1024

// AccessToken is a token of the remote API, valid on every node.
type AccessToken struct {
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	Hash      string    `json:"hash"` // SHA-256 of the secret, in hex
	Role      string    `json:"role"`
	VolumeIDs []string  `json:"volumeIds,omitempty"` // empty: the whole cluster
	Created   time.Time `json:"created"`
	Expires   time.Time `json:"expires,omitzero"`

	// Folders confines the token on each of its volumes. Its Hash then has another form; see package tokens.
	Folders []string `json:"folders,omitempty"`
}

var tokenName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,62}$`)

// ValidTokenName reports whether a token can have that name.
func ValidTokenName(name string) bool { return tokenName.MatchString(name) }

// TokenUse is the last use of a token.
type TokenUse struct {
	Time time.Time `json:"time"`
	From string    `json:"from"`
}

// TokenStore reads and writes the records of package tokens.
type TokenStore struct{ kv *store.KV }

// TokenStore returns the part of the catalog that holds API tokens.
func (c *Catalog) TokenStore() *TokenStore { return &TokenStore{c.kv} }

// Version returns a value that changes with the set of tokens. It is "" if there never was one.
func (s *TokenStore) Version(ctx context.Context) (string, error) {
	r, err := store.GetOrEmpty[string](ctx, s.kv, store.APITokenVersionKey)
	return r.Value, err
}

func newTokenVersion() clientv3.Op {
	return clientv3.OpPut(store.APITokenVersionKey, `"`+store.NewID()+`"`)
}

// All returns the tokens, sorted by name.
func (s *TokenStore) All(ctx context.Context) ([]AccessToken, error) {
	stored, _, err := store.List[AccessToken](ctx, s.kv, store.APITokenKeys)
	return store.Values(stored), err
}

// Put stores a token. Without replace it returns ErrExists if the name is taken.
func (s *TokenStore) Put(ctx context.Context, t AccessToken, replace bool) error {
	op, err := store.PutOp(store.APITokenKeys+t.Name, &t)
	if err != nil {
		return err
	}
	return store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[AccessToken](ctx, s.kv, store.APITokenKeys)
		switch taken := slices.ContainsFunc(all, func(r store.Record[AccessToken]) bool { return r.Value.Name == t.Name }); {
		case err != nil:
			return false, err
		case taken && !replace:
			return false, store.ErrExists
		case !taken && len(all) >= MaxAPITokens:
			return false, fmt.Errorf("%w: at most %d tokens", store.ErrFull, MaxAPITokens)
		}
		return s.kv.Commit(ctx, []clientv3.Cmp{store.UnchangedSince(store.APITokenKeys, revision)}, op, newTokenVersion())
	})
}

// Grant makes a token from another cluster valid for a volume, and for no other unless it is so already. It
// returns ErrExists if another token has its name, ID or secret.
func (s *TokenStore) Grant(ctx context.Context, t AccessToken, volumeID string) error {
	return store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[AccessToken](ctx, s.kv, store.APITokenKeys)
		if err != nil {
			return false, err
		}
		guards := []clientv3.Cmp{store.UnchangedSince(store.APITokenKeys, revision)}
		granted := t
		granted.VolumeIDs = []string{volumeID}
		for _, r := range all {
			has := r.Value
			switch same := has.ID == t.ID && has.Name == t.Name && has.Hash == t.Hash && has.Role == t.Role; {
			case same && len(has.VolumeIDs) > 0 && slices.Equal(has.Folders, t.Folders):
				if granted = has; !slices.Contains(has.VolumeIDs, volumeID) {
					granted.VolumeIDs = append(granted.VolumeIDs, volumeID)
				}
				guards = append(guards, r.Unchanged())
			case has.ID == t.ID || has.Name == t.Name || has.Hash == t.Hash:
				return false, fmt.Errorf("another token %s %w", has.Name, store.ErrExists)
			}
		}
		if len(guards) == 1 && len(all) >= MaxAPITokens {
			return false, fmt.Errorf("%w: at most %d tokens", store.ErrFull, MaxAPITokens)
		}
		op, err := store.PutOp(store.APITokenKeys+t.Name, &granted)
		if err != nil {
			return false, err
		}
		return s.kv.Commit(ctx, guards, op, newTokenVersion())
	})
}

// Delete removes a token, or returns ErrNotFound.
func (s *TokenStore) Delete(ctx context.Context, name string) error {
	key := store.APITokenKeys + name
	ok, err := s.kv.Commit(ctx, []clientv3.Cmp{store.Present(key)}, clientv3.OpDelete(key), newTokenVersion())
	if err == nil && !ok {
		return store.ErrNotFound
	}
	return err
}

// Uses returns the last use of each token, by its ID.
func (s *TokenStore) Uses(ctx context.Context) (store.Record[map[string]TokenUse], error) {
	return store.GetOrEmpty[map[string]TokenUse](ctx, s.kv, store.APITokenUseKey)
}

// AddUses merges uses into the stored ones, and forgets those of revoked tokens.
func (s *TokenStore) AddUses(ctx context.Context, uses map[string]TokenUse) error {
	return store.RetryOnConflict(func() (bool, error) {
		stored, err := s.Uses(ctx)
		if err != nil {
			return false, err
		}
		tokens, err := s.All(ctx)
		if err != nil {
			return false, err
		}
		merged := map[string]TokenUse{}
		for _, t := range tokens {
			if use := stored.Value[t.ID].Later(uses[t.ID]); !use.Time.IsZero() {
				merged[t.ID] = use
			}
		}
		return s.kv.Put(ctx, stored.Key, merged, stored.Unchanged())
	})
}

// Later returns the later of two uses.
func (u TokenUse) Later(other TokenUse) TokenUse {
	if other.Time.After(u.Time) {
		return other
	}
	return u
}
