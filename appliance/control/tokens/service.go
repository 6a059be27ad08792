package tokens

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Log     *slog.Logger
	Catalog *records.Catalog
	Events  *events.Recorder
	Volumes *volumes.Table
	Peers   *peers.Client
}

// Service manages the tokens.
type Service struct {
	d      Deps
	store  *records.TokenStore
	cache  *tokenCache
	uses   useTracker
	owners ownerCache
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	s := d.Catalog.TokenStore()
	return &Service{d: d, store: s, cache: newTokenCache(s), uses: useTracker{wake: make(chan struct{}, 1)}}
}

// The form of a secret, and the limits of a token.
const (
	secretBytes  = 30
	secretLength = len(api.TokenPrefix) + secretBytes*8/5 // in base 32
	maxVolumes   = 64
	maxSeconds   = 100 * 365 * 24 * 60 * 60
)

func newSecret() string {
	var random [secretBytes]byte
	_, _ = rand.Read(random[:]) // never fails
	return api.TokenPrefix + base32.StdEncoding.EncodeToString(random[:])
}

// hashOf needs neither salt nor stretching, because secrets are long and random.
func hashOf(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

func checkRequest(r *api.CreateAPIToken) error {
	switch {
	case !records.ValidTokenName(r.Name):
		return api.Errorf(api.Invalid, "%.100q is not a valid token name", r.Name).
			WithHint("use 1 to 63 letters, digits, '.', '_', '-' and '@', starting with a letter or digit")
	case !slices.Contains(api.TokenRoles(), r.Role):
		return api.Errorf(api.Invalid, "%.100q is not a valid role", r.Role).
			WithHint("use one of %s", strings.Join(api.TokenRoles(), ", "))
	case r.Seconds < 0 || r.Seconds > maxSeconds:
		return api.Errorf(api.Invalid, "a token's lifetime must be from one second to 100 years, or unlimited")
	case len(r.Volumes) > maxVolumes:
		return api.Errorf(api.Invalid, "a token can cover at most %d volumes, or all volumes", maxVolumes)
	}
	return nil
}

// CreateAPIToken creates a token. It leaves the result's Endpoint empty.
func (svc *Service) CreateAPIToken(ctx context.Context, r api.CreateAPIToken) (out api.CreatedAPIToken, err error) {
	if err := checkRequest(&r); err != nil {
		return out, err
	}
	secret := newSecret()
	t := records.AccessToken{ID: store.NewID(), Name: r.Name, Hash: hashOf(secret), Role: r.Role, Created: time.Now().UTC()}
	if err := svc.confine(ctx, &t, secret, r); err != nil {
		return out, err
	}
	if r.Seconds > 0 {
		t.Expires = t.Created.Add(time.Duration(r.Seconds) * time.Second)
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(r.Volumes))) {
		v, err := svc.d.Volumes.ByName(name)
		if err != nil {
			return out, err
		}
		t.VolumeIDs = append(t.VolumeIDs, v.ID)
	}
	err = svc.store.Put(ctx, t, r.Replace)
	if errors.Is(err, store.ErrExists) {
		return out, api.Errorf(api.Exists, "token %s already exists", r.Name).
			WithHint("--replace revokes it and creates a new one")
	}
	if err != nil {
		return out, operation.APIError(err)
	}
	svc.d.Events.Record(ctx, records.Event{Kind: "token.create", Text: fmt.Sprintf("token %s was created, %s",
		t.Name, t.Role)})
	if r.Replace {
		time.Sleep(revokeWait)
	}
	return api.CreatedAPIToken{AccessToken: *svc.describe(&t), Secret: secret}, nil
}

// RevokeAPIToken revokes a token.
func (svc *Service) RevokeAPIToken(ctx context.Context, name string) error {
	err := svc.store.Delete(ctx, name)
	if errors.Is(err, store.ErrNotFound) {
		return api.Errorf(api.NotFound, "there is no token of that name").WithHint("`lunarctl token list` shows the names")
	}
	if err != nil {
		return operation.APIError(err)
	}
	svc.d.Events.Record(ctx, records.Event{Kind: "token.revoke", Text: fmt.Sprintf("token %s was revoked", name)})
	time.Sleep(revokeWait)
	return nil
}

// APITokens lists the tokens.
func (svc *Service) APITokens(ctx context.Context) ([]api.AccessToken, error) {
	local := svc.uses.snapshot()
	all, err := svc.store.All(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	stored, err := svc.store.Uses(ctx)
	out := make([]api.AccessToken, len(all))
	for i := range all {
		use := stored.Value[all[i].ID].Later(local[all[i].ID])
		out[i] = *svc.describe(&all[i])
		out[i].LastUsed, out[i].LastFrom = use.Time, use.From
	}
	return out, operation.APIError(err)
}

// ejectedVolume stands for a token's volume that is gone. No volume can have this name.
const ejectedVolume = "(ejected)"

// describe converts a token to the API's form, with the present names of its volumes.
func (svc *Service) describe(t *records.AccessToken) *api.AccessToken {
	out := &api.AccessToken{ID: t.ID, Name: t.Name, Role: t.Role, VolumeIDs: t.VolumeIDs, Created: t.Created, Expires: t.Expires}
	out.Folders = t.Folders
	for _, id := range t.VolumeIDs {
		name := ejectedVolume
		if v := svc.d.Volumes.ByID(id); v != nil {
			name = v.Name()
		}
		out.Volumes = append(out.Volumes, name)
	}
	return out
}

// Authenticate returns the context for a call with that secret; see api.TokenOf. Its errors are
// Unauthorized, or Unavailable without the database. An unknown secret may be that of a new token:
// the database is asked for it if mayAsk agrees.
func (svc *Service) Authenticate(ctx context.Context, secret, from string, mayAsk func() bool) (context.Context, error) {
	if len(secret) != secretLength || !strings.HasPrefix(secret, api.TokenPrefix) {
		return nil, api.Errorf(api.Unauthorized, "the token is truncated or is not a Lunar token: it has %d characters",
			len(secret)).
			WithHint("a token has %d characters and begins with %s", secretLength, api.TokenPrefix)
	}
	set, err := svc.cache.get(ctx, maxAge)
	if err == nil && set.find(secret) == nil && mayAsk() {
		set, err = svc.cache.get(ctx, 0)
	}
	if err != nil {
		svc.d.Log.Debug("tokens cannot be checked", "error", err)
		return nil, api.Errorf(api.Unavailable, "this node cannot check tokens: the cluster database does not answer").
			WithHint("ask another node, or run `lunarctl cluster status` on this one")
	}
	t, now := set.find(secret), time.Now()
	switch {
	case t == nil:
		return nil, api.Errorf(api.Unauthorized, "the token is revoked, or does not belong to this cluster").
			WithHint("create one on a node: lunarctl token create NAME --role ROLE")
	case !t.Expires.IsZero() && !now.Before(t.Expires):
		return nil, api.Errorf(api.Unauthorized, "token %s expired at %s", t.Name, t.Expires.Format(time.RFC3339)).
			WithHint("renew it on a node with `lunarctl token create NAME --role ROLE --replace`")
	case len(t.VolumeIDs) > 0:
		ctx = records.WithTargetOwner(ctx, t.Name)
	}
	svc.uses.note(t.ID, records.TokenUse{Time: now.UTC(), From: from})
	return api.WithToken(ctx, svc.describe(t)), nil
}
