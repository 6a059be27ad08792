package api

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

// The roles of API tokens. Each includes those before it.
const (
	TokenViewer   = "viewer"   // reads state, but not the content of images
	TokenOperator = "operator" // works with images, snapshots, backups and targets
	TokenAdmin    = "admin"    // manages volumes, nodes and networks, and reads the audit log
)

// TokenRoles returns the roles of API tokens, the weakest first.
func TokenRoles() []string { return []string{TokenViewer, TokenOperator, TokenAdmin} }

// TokenPrefix begins the secret of every API token.
const TokenPrefix = "lunar_"

// CreateAPIToken requests a token for the remote API.
type CreateAPIToken struct {
	Name    string   `json:"name"`
	Role    string   `json:"role"`              // viewer, operator or admin
	Volumes []string `json:"volumes,omitempty"` // limits the token to these volumes
	Folders []string `json:"folders,omitempty"` // and to these folders on each of them, such as proxmox
	Seconds int64    `json:"seconds,omitempty"` // lifetime; 0: it does not expire
	Replace bool     `json:"replace,omitempty"` // revoke an existing token of that name
}

// AccessToken describes a token of the remote API, without its secret.
type AccessToken struct {
	Name     string    `json:"name"`
	Role     string    `json:"role"`
	Volumes  []string  `json:"volumes,omitempty"` // empty: the whole cluster
	Folders  []string  `json:"folders,omitempty"` // on each of Volumes; empty: the whole volumes
	Created  time.Time `json:"created"`
	Expires  time.Time `json:"expires,omitzero"`
	LastUsed time.Time `json:"lastUsed,omitzero"`  // up to a minute behind for other nodes
	LastFrom string    `json:"lastFrom,omitempty"` // the client's address at that time

	// These are set only inside a node.
	ID        string   `json:"-"` // unlike Name, never reused
	VolumeIDs []string `json:"-"` // of Volumes
}

// Limited reports whether t is a volume's token. t may be nil.
func (t *AccessToken) Limited() bool { return t != nil && len(t.Volumes) > 0 }

// Covers reports whether the token reaches a volume, or folders on it. A nil token reaches all.
func (t *AccessToken) Covers(volume string) bool {
	return !t.Limited() || slices.Contains(t.Volumes, volume)
}

// HasFolders reports whether t is a folder's token, which is also Limited. t may be nil.
func (t *AccessToken) HasFolders() bool { return t != nil && len(t.Folders) > 0 }

// CoversObject reports whether the token reaches all of VOLUME, VOLUME/PATH or VOLUME/FOLDER/.
func (t *AccessToken) CoversObject(name string) bool {
	volume, at, _ := strings.Cut(name, "/")
	if !t.HasFolders() {
		return t.Covers(volume)
	}
	holds := func(folder string) bool { return strings.HasPrefix(at, folder+"/") }
	return t.Covers(volume) && slices.ContainsFunc(t.Folders, holds) && !slices.Contains(strings.Split(at, "/"), "..")
}

// Overlaps reports whether the token reaches all or a part of VOLUME or VOLUME/PATH.
func (t *AccessToken) Overlaps(name string) bool {
	volume, _, _ := strings.Cut(name, "/")
	below := func(folder string) bool { return strings.HasPrefix(volume+"/"+folder+"/", name+"/") }
	return t.CoversObject(name) || t.HasFolders() && t.Covers(volume) && slices.ContainsFunc(t.Folders, below)
}

type tokenKey struct{}

// WithToken returns the context of a call that was authenticated by t.
func WithToken(ctx context.Context, t *AccessToken) context.Context {
	return context.WithValue(WithAuthor(ctx, "token "+t.Name), tokenKey{}, t)
}

// TokenOf returns the token of a call, or nil if it came by the socket or the console.
func TokenOf(ctx context.Context) *AccessToken {
	t, _ := ctx.Value(tokenKey{}).(*AccessToken)
	return t
}

// Endpoint says how clients reach and recognize a node's remote API.
type Endpoint struct {
	Server      string `json:"server,omitempty"`      // https://HOST:PORT; empty: it is off
	Reason      string `json:"reason,omitempty"`      // why it does not listen
	Fingerprint string `json:"fingerprint,omitempty"` // SHA-256 of Certificate
	Certificate string `json:"certificate,omitempty"` // PEM: Lunar's CA, or the configured one
}

// CreatedAPIToken is a new token with all that a client needs. The secret is never shown again.
type CreatedAPIToken struct {
	AccessToken
	Endpoint
	Secret string `json:"secret"`
}

// CreateAPIToken makes a token. No token may call it.
func (c *tokenClient) CreateAPIToken(ctx context.Context, r CreateAPIToken) (CreatedAPIToken, error) {
	return call[CreatedAPIToken](ctx, &c.requestSender, http.MethodPost, "/v1/tokens", r)
}

// APITokens lists the tokens, ordered by name.
func (c *tokenClient) APITokens(ctx context.Context) ([]AccessToken, error) {
	return call[[]AccessToken](ctx, &c.requestSender, http.MethodGet, "/v1/tokens", nil)
}

// RevokeAPIToken deletes a token. When it returns, no node accepts the token.
func (c *tokenClient) RevokeAPIToken(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, "/v1/tokens/"+url.PathEscape(name), nil, nil)
}

// OwnToken describes the token with which the client calls.
func (c *tokenClient) OwnToken(ctx context.Context) (AccessToken, error) {
	return call[AccessToken](ctx, &c.requestSender, http.MethodGet, "/v1/token", nil)
}

// Endpoint returns the address and the certificate of the node's remote API.
func (c *tokenClient) Endpoint(ctx context.Context) (Endpoint, error) {
	return call[Endpoint](ctx, &c.requestSender, http.MethodGet, "/v1/endpoint", nil)
}
