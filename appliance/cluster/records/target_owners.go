package records

import (
	"context"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// TargetOwner names the token that made a target. It has a key of its own, because an older release
// drops unknown fields of a Target. Such a release also leaves the key behind when it deletes the
// target, so the record counts only for a target with the same Created.
type TargetOwner struct {
	Token   string    `json:"token"`
	Created time.Time `json:"created"`
}

// TargetOwners returns the owners by the names of their targets.
func (s *TokenStore) TargetOwners(ctx context.Context) (map[string]TargetOwner, error) {
	stored, _, err := store.List[TargetOwner](ctx, s.kv, store.TargetOwnerKeys)
	out := make(map[string]TargetOwner, len(stored))
	for _, r := range stored {
		out[strings.TrimPrefix(r.Key, store.TargetOwnerKeys)] = r.Value
	}
	return out, err
}

// TargetOwner returns the name of the confined token that has made a target, or "" if there is none.
func (s *TokenStore) TargetOwner(ctx context.Context, t *Target) (string, error) {
	r, err := store.GetOrEmpty[TargetOwner](ctx, s.kv, store.TargetOwnerKeys+t.Name)
	if err != nil {
		return "", err
	}
	if !r.Value.Created.Equal(t.Created) {
		return "", nil
	}
	return r.Value.Token, nil
}

type (
	targetOwnerKey struct{}
	targetCheckKey struct{}
)

// WithTargetOwner returns a context under which CreateTarget records the token as the owner.
func WithTargetOwner(ctx context.Context, token string) context.Context {
	return context.WithValue(ctx, targetOwnerKey{}, token)
}

// ownerOp returns the operation that records the owner of a new target, or that it has none.
func ownerOp(ctx context.Context, t *Target) (clientv3.Op, error) {
	if token, ok := ctx.Value(targetOwnerKey{}).(string); ok {
		return store.PutOp(store.TargetOwnerKeys+t.Name, TargetOwner{token, t.Created})
	}
	return clientv3.OpDelete(store.TargetOwnerKeys + t.Name), nil
}

// WithTargetCheck returns a context under which UpdateTarget, DeleteTarget, Map and Unmap fail
// unless check accepts the very record that they replace. A check that ctx already has runs first.
func WithTargetCheck(ctx context.Context, check func(*Target) error) context.Context {
	return context.WithValue(ctx, targetCheckKey{}, func(t *Target) error {
		if err := checkTarget(ctx, t); err != nil {
			return err
		}
		return check(t)
	})
}

func checkTarget(ctx context.Context, t *Target) error {
	if check, ok := ctx.Value(targetCheckKey{}).(func(*Target) error); ok {
		return check(t)
	}
	return nil
}
