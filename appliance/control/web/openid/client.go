// Package openid is the console's client of an OpenID Connect provider. It uses the authorization
// code flow with PKCE and a nonce, and maps the user's groups to a role. The caller checks the
// state.
package openid

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"lunar/appliance/config"
	"lunar/appliance/internal/secret"
	"lunar/appliance/internal/textfile"
)

// CallbackPath is where the provider sends browsers back to the console.
const CallbackPath = "/oidc/callback"

// discoveryTTL is how long the provider's description and keys are used.
const discoveryTTL = 10 * time.Minute

// Attempt holds the unguessable values of one sign-in.
type Attempt struct {
	State, Nonce, Verifier string

	Reauthenticate bool // the provider must ask for credentials although the user has a session there
}

// Client talks to one provider. It is safe for concurrent use.
type Client struct {
	config config.OIDC
	known  atomic.Pointer[discoveredProvider]
}

type discoveredProvider struct {
	provider *oidc.Provider
	fetched  time.Time
}

// NewClient returns nil without an issuer. A Client contacts the provider and reads its files only
// when somebody signs in, so that neither can keep the console from starting.
func NewClient(c config.OIDC) *Client {
	if c.Issuer == "" {
		return nil
	}
	return &Client{config: c}
}

// ConsoleURL returns the console's address as the provider knows it, without a final slash.
func (c *Client) ConsoleURL() string { return strings.TrimSuffix(c.config.ConsoleURL, "/") }

// connect returns the provider, and a context that carries the HTTP client for it.
func (c *Client) connect(ctx context.Context) (context.Context, *oidc.Provider, error) {
	client, err := httpClient(c.config)
	if err != nil {
		return nil, nil, err
	}
	ctx = oidc.ClientContext(ctx, client)
	if d := c.known.Load(); d != nil && time.Since(d.fetched) < discoveryTTL {
		return ctx, d.provider, nil
	}
	provider, err := oidc.NewProvider(ctx, c.config.Issuer)
	if err != nil {
		return nil, nil, fmt.Errorf("the provider at oidc.issuer cannot be used: %w", err)
	}
	c.known.Store(&discoveredProvider{provider, time.Now()})
	return ctx, provider, nil
}

// oauth asks for the usual scopes only if the provider lists them: some refuse unknown ones.
func (c *Client) oauth(provider *oidc.Provider) *oauth2.Config {
	var supported struct {
		Scopes []string `json:"scopes_supported"`
	}
	if !c.config.OnlyScopes { // Keycloak lists those of all clients
		_ = provider.Claims(&supported) // the list is optional
	}
	usual := slices.DeleteFunc([]string{"profile", "email", "groups"}, func(s string) bool { return !slices.Contains(supported.Scopes, s) })
	scopes := slices.Concat([]string{oidc.ScopeOpenID}, usual, c.config.Scopes)
	slices.Sort(scopes)
	return &oauth2.Config{
		ClientID: c.config.ClientID, Endpoint: provider.Endpoint(), RedirectURL: c.ConsoleURL() + CallbackPath,
		Scopes: slices.Compact(scopes),
	}
}

// SignInURL returns the provider's page for an attempt.
func (c *Client) SignInURL(ctx context.Context, a Attempt) (string, error) {
	_, provider, err := c.connect(ctx)
	if err != nil {
		return "", err
	}
	options := []oauth2.AuthCodeOption{oidc.Nonce(a.Nonce), oauth2.S256ChallengeOption(a.Verifier)}
	if a.Reauthenticate { // max_age obliges the provider to send auth_time
		options = append(options, oauth2.SetAuthURLParam("prompt", "login"), oauth2.SetAuthURLParam("max_age", "0"))
	}
	return c.oauth(provider).AuthCodeURL(a.State, options...), nil
}

// Identify redeems the code that ends an attempt. It refuses a user whose groups give no role.
func (c *Client) Identify(ctx context.Context, a Attempt, code string) (Identity, error) {
	ctx, provider, err := c.connect(ctx)
	if err != nil {
		return Identity{}, err
	}
	token, err := c.exchange(ctx, provider, a, code)
	if err != nil {
		return Identity{}, err
	}
	claims, err := c.verify(ctx, provider, a, token)
	if err != nil {
		return Identity{}, fmt.Errorf("the provider's ID token is not valid: %w", err)
	}
	age := claims.signInAge() // before the user info can replace the ID token's times
	if claims.lookup(c.config.GroupsClaim) == nil && provider.UserInfoEndpoint() != "" {
		err := addUserInfo(ctx, provider, token, claims)
		if err != nil && !claims.hasOverage(c.config.GroupsClaim) {
			return Identity{}, fmt.Errorf("the ID token has no claim %q, and the user info request failed: %w",
				c.config.GroupsClaim, err)
		}
	}
	who, err := claims.identity(c.config)
	who.SignInAge = age
	return who, err
}

func (c *Client) exchange(ctx context.Context, provider *oidc.Provider, a Attempt, code string) (*oauth2.Token, error) {
	oauth := c.oauth(provider)
	oauth.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	if c.config.ClientSecretFile != "" {
		text, err := textfile.Read(c.config.ClientSecretFile)
		if err != nil {
			return nil, fmt.Errorf("oidc.client_secret_file: %w", err)
		}
		oauth.ClientSecret, oauth.Endpoint.AuthStyle = strings.TrimSpace(string(text)), oauth2.AuthStyleAutoDetect
	}
	token, err := oauth.Exchange(ctx, code, oauth2.VerifierOption(a.Verifier))
	if refusal := new(oauth2.RetrieveError); errors.As(err, &refusal) { // its body may quote the secret
		return nil, fmt.Errorf("the provider refuses the code or the client's secret: status %d, %.40q %.200q",
			refusal.Response.StatusCode, refusal.ErrorCode, secret.Hide(refusal.ErrorDescription, oauth.ClientSecret, code))
	}
	return token, err
}

// verify checks the ID token's signature, issuer, audience, expiry and nonce.
func (c *Client) verify(ctx context.Context, provider *oidc.Provider, a Attempt, token *oauth2.Token) (claimSet, error) {
	raw, ok := token.Extra("id_token").(string)
	if !ok {
		return nil, errors.New("it is missing")
	}
	id, err := provider.Verifier(&oidc.Config{ClientID: c.config.ClientID}).Verify(ctx, raw)
	if err != nil {
		return nil, err
	}
	claims := claimSet{}
	if err := id.Claims(&claims); err != nil {
		return nil, err
	}
	switch party := claims.text("azp"); {
	case id.Nonce != a.Nonce:
		return nil, errors.New("its nonce belongs to another sign-in")
	case id.Subject == "":
		return nil, errors.New("it has no subject")
	case party != c.config.ClientID && (party != "" || len(id.Audience) > 1):
		return nil, errors.New("it was issued to another client")
	}
	return claims, nil
}

func addUserInfo(ctx context.Context, provider *oidc.Provider, token *oauth2.Token, claims claimSet) error {
	info, err := provider.UserInfo(ctx, oauth2.StaticTokenSource(token))
	if err != nil {
		return err
	}
	if info.Subject != claims.text("sub") {
		return errors.New("it describes another user")
	}
	return info.Claims(&claims)
}
