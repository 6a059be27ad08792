package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// The roles of the web console's users.
const (
	WebAdmin    = "admin"     // may view and change
	WebReadOnly = "read-only" // may only view
)

// WebUser may sign in at the web console of every node.
type WebUser struct {
	Name    string    `json:"name"`
	Role    string    `json:"role"` // WebAdmin or WebReadOnly
	Changed time.Time `json:"changed"`
	TOTP    bool      `json:"totp,omitempty"` // a sign-in needs a code from an authenticator app
}

// AddWebUser makes a user.
type AddWebUser struct {
	Name     string `json:"name"`
	Role     string `json:"role"`
	Password string `json:"password"`
}

// SetWebPassword changes a user's password and ends their sessions.
type SetWebPassword struct {
	Password string `json:"password"`
}

// Web is the web console of a node.
type Web struct {
	Node        string          `json:"node"`
	Address     string          `json:"address,omitempty"` // where it listens; empty: nowhere
	TLS         bool            `json:"tls"`
	Certificate *WebCertificate `json:"certificate,omitempty"`
	Sessions    int             `json:"sessions"`         // number of signed-in browsers
	Reason      string          `json:"reason,omitempty"` // why it does not listen
}

// WebCertificate describes the console's TLS certificate.
type WebCertificate struct {
	Subject  string    `json:"subject"`
	Issuer   string    `json:"issuer"`
	Names    []string  `json:"names"`  // host names and addresses that it is valid for
	SHA256   string    `json:"sha256"` // fingerprint, as browsers show it
	NotAfter time.Time `json:"notAfter"`
}

// Web returns the state of the node's web console.
func (c *webClient) Web(ctx context.Context) (Web, error) {
	return call[Web](ctx, &c.requestSender, http.MethodGet, "/v1/web", nil)
}

// SetWeb turns a node's web console on or off.
type SetWeb struct {
	Address string `json:"address"` // HOST:PORT; empty: off
}

// SetWeb takes effect at once, and lasts. It is refused while the configuration has web.address.
func (c *webClient) SetWeb(ctx context.Context, r SetWeb) (Web, error) {
	return call[Web](ctx, &c.requestSender, http.MethodPut, "/v1/web", r)
}

// WebUsers lists the console's users, ordered by name.
func (c *webClient) WebUsers(ctx context.Context) ([]WebUser, error) {
	return call[[]WebUser](ctx, &c.requestSender, http.MethodGet, "/v1/web/users", nil)
}

// AddWebUser creates a user of the console.
func (c *webClient) AddWebUser(ctx context.Context, r AddWebUser) (WebUser, error) {
	return call[WebUser](ctx, &c.requestSender, http.MethodPost, "/v1/web/users", r)
}

// SetWebPassword changes a user's password.
func (c *webClient) SetWebPassword(ctx context.Context, name, password string) error {
	return c.do(ctx, http.MethodPut, "/v1/web/users/"+url.PathEscape(name)+"/password", SetWebPassword{password}, nil)
}

// RemoveWebUser removes a user and ends their sessions.
func (c *webClient) RemoveWebUser(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, "/v1/web/users/"+url.PathEscape(name), nil, nil)
}

// ResetWebTOTP turns off a user's two-factor authentication and ends their sessions.
func (c *webClient) ResetWebTOTP(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, "/v1/web/users/"+url.PathEscape(name)+"/totp", nil, nil)
}
