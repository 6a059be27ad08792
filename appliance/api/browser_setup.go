package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// DefaultWebAddress is where the web console and the remote API listen unless another address is given.
const DefaultWebAddress = "[::]:9443"

// BrowserSetup is the cluster-wide permission for console administrators to create or join a cluster, admit nodes
// and turn the remote API on. Admitting a node is equivalent to root on every node. It ends after a day.
type BrowserSetup struct {
	On bool `json:"on"`
	// Expires is approximate, and ignored in requests. It is absent while a new appliance awaits its first user.
	Expires time.Time `json:"expires,omitzero"`
}

type browserSetupKey struct{}

// WithBrowserSetup marks the context of a call that is permitted only because browser setup is on.
func WithBrowserSetup(ctx context.Context) context.Context {
	return context.WithValue(ctx, browserSetupKey{}, true)
}

// ByBrowserSetup reports whether ctx has the mark of WithBrowserSetup.
func ByBrowserSetup(ctx context.Context) bool { return ctx.Value(browserSetupKey{}) != nil }

// OneTimePassword creates or resets one administrator, in the web console of the node that issued it.
type OneTimePassword struct {
	Password string    `json:"password,omitempty"` // empty: the node has no valid password
	Expires  time.Time `json:"expires,omitzero"`   // absent for the first password of a new appliance
}

// RenameNode renames an appliance that is in no cluster and has no volumes.
type RenameNode struct {
	Name string `json:"name"`
}

// SetEndpoint turns a node's remote API on or off.
type SetEndpoint struct {
	Address string `json:"address"` // HOST:PORT; empty: off
}

// BrowserSetup reports whether browser setup is on.
func (c *webClient) BrowserSetup(ctx context.Context) (BrowserSetup, error) {
	return call[BrowserSetup](ctx, &c.requestSender, http.MethodGet, "/v1/web/setup", nil)
}

// SetBrowserSetup turns browser setup on for a day, or turns it off and revokes its join codes.
func (c *webClient) SetBrowserSetup(ctx context.Context, r BrowserSetup) error {
	return c.do(ctx, http.MethodPut, "/v1/web/setup", r, nil)
}

// OneTimePassword returns the node's valid one-time password, if it has one.
func (c *webClient) OneTimePassword(ctx context.Context) (OneTimePassword, error) {
	return call[OneTimePassword](ctx, &c.requestSender, http.MethodGet, "/v1/web/one-time-password", nil)
}

// IssueOneTimePassword returns a new one-time password, and voids the cluster's previous password.
func (c *webClient) IssueOneTimePassword(ctx context.Context) (OneTimePassword, error) {
	return call[OneTimePassword](ctx, &c.requestSender, http.MethodPost, "/v1/web/one-time-password", nil)
}

// RenameNode sets the host name. lunard then restarts under the new name.
func (c *clusterClient) RenameNode(ctx context.Context, node string, r RenameNode) error {
	return c.do(ctx, http.MethodPut, "/v1/nodes/"+url.PathEscape(node)+"/name", r, nil)
}

// SetEndpoint takes effect at once and survives a restart. It is refused while the configuration has api.address.
func (c *tokenClient) SetEndpoint(ctx context.Context, r SetEndpoint) (Endpoint, error) {
	return call[Endpoint](ctx, &c.requestSender, http.MethodPut, "/v1/endpoint", r)
}
