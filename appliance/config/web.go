package config

import (
	"net"
	"net/netip"
)

// Loopback reports whether the console listens on a loopback address.
func (w *Web) Loopback() bool {
	host, _, err := net.SplitHostPort(w.Address)
	if err != nil {
		return false
	}
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

// TLS reports whether the console is served over TLS.
func (w *Web) TLS() bool { return !w.Loopback() || w.CertFile != "" }

// CheckWebAddress returns what is wrong with an address for the console beside the other settings, or "".
func CheckWebAddress(web Web, remote API) string {
	c := Config{Web: web, API: remote}
	if problem, _ := checkWebAddress(&c); problem != "" {
		return problem
	}
	problem, _ := checkAPICertFile(&c)
	return problem
}

func checkWebAddress(c *Config) (string, string) {
	if c.Web.Address == "" {
		return "", ""
	}
	problem, _ := checkHostPort(c.Web.Address)
	if problem == "" {
		return "", ""
	}
	return problem, `write it as ADDRESS:PORT, such as "127.0.0.1:9443" or "[::]:9443"; "" turns the console off`
}
