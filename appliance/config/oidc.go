package config

import (
	"net/netip"
	"net/url"
	"slices"
)

// OIDC configures signing in to the console by OpenID Connect. It is off without an Issuer.
type OIDC struct {
	// Issuer URL, exactly as in the provider's tokens; empty disables OpenID Connect.
	Issuer string `toml:"issuer"`
	// The provider's CA certificates; empty uses the system's CAs.
	IssuerCAFile string `toml:"issuer_ca_file"`
	// The console's client ID.
	ClientID string `toml:"client_id"`
	// Read at each sign-in; empty for a public client.
	ClientSecretFile string `toml:"client_secret_file"`
	// This node's console URL, as browsers see it.
	ConsoleURL string `toml:"console_url"`
	// Additional scopes. Profile, email and groups are requested if offered.
	Scopes []string `toml:"scopes"`
	// Requests only openid and `oidc.scopes`.
	OnlyScopes bool `toml:"only_scopes"`
	// Claim listing the user's groups; may be nested, as in realm_access.roles.
	GroupsClaim string `toml:"groups_claim"`
	// Groups with administrator access.
	AdminGroups []string `toml:"admin_groups"`
	// Groups with read-only access.
	ReadOnlyGroups []string `toml:"read_only_groups"`
}

// withOIDC applies a check only if OpenID Connect is configured.
func withOIDC(check func(*OIDC) (string, string)) func(*Config) (string, string) {
	return func(c *Config) (string, string) {
		if c.OIDC.Issuer == "" && c.OIDC.ClientID == "" {
			return "", ""
		}
		return check(&c.OIDC)
	}
}

// secureURL returns nil unless text is a plain URL with HTTPS, or with HTTP on a loopback address.
func secureURL(text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return nil
	}
	ip, _ := netip.ParseAddr(u.Hostname())
	if u.Scheme == "https" || u.Scheme == "http" && (u.Hostname() == "localhost" || ip.IsLoopback()) {
		return u
	}
	return nil
}

func checkIssuer(o *OIDC) (string, string) {
	if secureURL(o.Issuer) == nil {
		return "is not an HTTPS address", `write it as the provider does, such as "https://login.example.org/realms/main"`
	}
	return "", ""
}

func checkClientID(o *OIDC) (string, string) {
	if o.ClientID == "" {
		return "is missing", "specify the console's client ID at the provider"
	}
	return "", ""
}

func checkConsoleURL(o *OIDC) (string, string) {
	if u := secureURL(o.ConsoleURL); u == nil || u.Path != "" && u.Path != "/" {
		return "is not an HTTPS address without a path", `write it as browsers reach this node, such as "https://n1.example.org:9443"`
	}
	return "", ""
}

func checkGroups(o *OIDC) (string, string) {
	if all := slices.Concat(o.AdminGroups, o.ReadOnlyGroups); len(all) == 0 || slices.Contains(all, "") {
		return "a group's name is missing", "name the groups that may sign in, here or in read_only_groups"
	}
	return "", ""
}
