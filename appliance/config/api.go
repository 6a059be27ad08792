package config

import (
	"cmp"
	"net"
)

// API configures the remote API. An empty Address, the default, turns it off. It always uses TLS.
type API struct {
	// TLS address and port, which may equal `web.address`; empty defers to `lunarctl api enable`. Unavailable on
	// witnesses.
	Address string `toml:"address"`
	// Certificate chain, reloaded every minute; empty uses the console's certificate.
	CertFile string `toml:"cert_file"`
	// Private key.
	KeyFile string `toml:"key_file"`
	// Requests per second for each token on each node, 1–100000.
	RateLimit int `toml:"rate_limit"`
}

// The default and the bound of api.rate_limit.
const (
	defaultRateLimit = 500
	maxRateLimit     = 100_000
)

// SharedPort reports whether the remote API and the console have one listener.
func (c *Config) SharedPort() bool { return SameListener(c.API.Address, c.Web.Address) }

// SameListener reports whether two addresses bind the same socket. Go binds 0.0.0.0, :: and an empty host to all
// addresses of both families.
func SameListener(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	return errA == nil && errB == nil && portA == portB && boundHost(hostA) == boundHost(hostB)
}

func boundHost(host string) string {
	switch ip := net.ParseIP(host); {
	case host == "localhost":
		return "127.0.0.1"
	case ip == nil:
		return host
	case ip.IsUnspecified():
		return ""
	default:
		return ip.String()
	}
}

// RemoteAPI returns the API's settings, with the console's certificate unless it has its own.
func (c *Config) RemoteAPI() API {
	a := c.API
	a.CertFile, a.KeyFile = cmp.Or(a.CertFile, c.Web.CertFile), cmp.Or(a.KeyFile, c.Web.KeyFile)
	return a
}

func checkAPIAddress(c *Config) (string, string) {
	if c.API.Address == "" {
		return "", ""
	}
	if c.Cluster.Role == RoleWitness {
		return "a witness has no volume information and cannot serve the cluster's API",
			"set it on the other nodes only"
	}
	problem, _ := checkHostPort(c.API.Address)
	return problem, `write it as ADDRESS:PORT, such as "[::]:9443"; "" turns the remote API off`
}

func checkAPICertFile(c *Config) (string, string) {
	if c.SharedPort() && c.Web.CertFile != "" && c.RemoteAPI().CertFile != c.Web.CertFile {
		return "the console uses the same port with a different certificate",
			"remove the setting, or use a separate port for the API"
	}
	return optionalPath(c.API.CertFile)
}
