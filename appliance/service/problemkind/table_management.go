package problemkind

import "lunar/appliance/api"

// Certificates, tokens and listeners. An expiring or expired certificate brings its own advice.
var (
	// A node's [certificate](operations.md#certificates-and-tokens) expires within 30 days; `{id}` is the certificate's
	// name.
	CertificateExpiring = define("certificate-expiring", "node/{name}/certificate/{id}", warning, api.PageSettings,
		nodeScope, "{name}", expiryAhead, "")
	// A node's certificate has expired. See [certificates](operations.md#certificates-and-tokens).
	CertificateExpired = define("certificate-expired", "node/{name}/certificate/{id}", critical, api.PageSettings,
		nodeScope, "{name}", expiryPassed, "")
	// A certificate file cannot be read, or does not match its key.
	// See [certificates](operations.md#certificates-and-tokens).
	CertificateUnusable = define("certificate-unusable", "node/{name}/certificate/{id}", warning, api.PageSettings,
		nodeScope, "{name}", "the service that uses the certificate may be unavailable after a restart",
		"repair the files specified by {id}; otherwise lunard cannot load them at its next start")
	// The certificate authority of the cluster or of an alert channel expires within 30 days.
	// See [certificates](operations.md#certificates-and-tokens).
	AuthorityExpiring = define("authority-expiring", "authority/{name}", warning, api.PageSettings, clusterScope,
		"{name}", expiryAhead, "")
	// The certificate authority of the cluster or of an alert channel has expired.
	// See [certificates](operations.md#certificates-and-tokens).
	AuthorityExpired = define("authority-expired", "authority/{name}", critical, api.PageSettings, clusterScope,
		"{name}", expiryPassed, "")
	// An API token expires within 30 days, and has more than a third of its lifetime left, or a lifetime below a day.
	// See [tokens](api.md#tokens).
	TokenShortLived = define("token-short-lived", "token/{name}", notice, api.PageTokens, clusterScope,
		"token {name}", "", renewToken)
	// An API token expires within 30 days, and is in the last third of its lifetime. See [tokens](api.md#tokens).
	TokenExpiring = define("token-expiring", "token/{name}", warning, api.PageTokens, clusterScope,
		"token {name}", tokenExpiry, renewToken)
	// An API token has expired within the last 7 days, and was neither replaced nor revoked.
	// See [tokens](api.md#tokens).
	TokenExpired = define("token-expired", "token/{name}", warning, api.PageTokens, clusterScope,
		"token {name}", tokenExpiry, renewToken)
	// An API token expired more than 7 days ago, or after a lifetime of less than a day. See [tokens](api.md#tokens).
	TokenLapsed = define("token-lapsed", "token/{name}", notice, api.PageTokens, clusterScope,
		"token {name}", "", renewToken)
	// More than 16 API tokens have a warning; only 16 tokens are listed, warnings first. See [tokens](api.md#tokens).
	MoreTokens = define("more-tokens", "tokens/expiry", warning, api.PageTokens, clusterScope,
		"tokens", tokenExpiry, "`lunarctl token list` shows all of them")
	// Console administrators can admit nodes. See [browser setup](../setup.md#turn-browser-setup-off).
	BrowserSetupOn = define("browser-setup-on", "web/setup", notice, api.PageCluster, clusterScope,
		"cluster", "", "after the last node has joined, run `lunarctl web setup off`")
	// The remote API (`api`) or the console (`web`) is enabled but cannot listen. See [ports](../install.md#ports).
	ListenerDown = define("listener-down", "node/{name}/listener/{id}", warning, api.PageSettings, nodeScope,
		"{name}", "clients cannot reach this service on the node; host I/O is not affected",
		"remove the cause, or change {id}.address in the configuration; lunard keeps trying")
)
