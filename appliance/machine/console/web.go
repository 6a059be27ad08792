package console

import (
	"context"
	"net"
	"slices"

	"lunar/appliance/api"
)

// maxURLs bounds the web console's addresses on the screen.
const maxURLs = 2

// collectWeb adds what a browser needs. A screen without a menu is not trusted with the one-time password.
func (m *Machine) collectWeb(ctx context.Context, s *machineStatus) {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	w, err := m.Client.Web(ctx)
	if err != nil {
		return // collectCluster reports a lunard that does not answer
	}
	if w.Address == "" {
		s.urls = []string{"off: " + w.Reason}
		return
	}
	s.urls = consoleURLs(&w, s.addresses)
	if w.Certificate != nil {
		s.fingerprint = w.Certificate.SHA256
	}
	if !s.trusted {
		return
	}
	if p, err := m.Client.OneTimePassword(ctx); err == nil && p.Password != "" {
		s.password = p.Password + "  (one-time password for the web console)"
	}
}

// consoleURLs returns the web console's first URLs, with IPv4 before IPv6.
func consoleURLs(w *api.Web, addresses []string) []string {
	host, port, _ := net.SplitHostPort(w.Address)
	if !net.ParseIP(host).IsUnspecified() {
		addresses = []string{host}
	}
	scheme := "http://"
	if w.TLS {
		scheme = "https://"
	}
	var v4, v6 []string
	for _, a := range addresses {
		if url := scheme + net.JoinHostPort(a, port); net.ParseIP(a).To4() != nil {
			v4 = append(v4, url)
		} else {
			v6 = append(v6, url)
		}
	}
	if len(addresses) == 0 {
		return []string{"port " + port + ", once the machine has an address"}
	}
	return slices.Concat(v4, v6)[:min(len(addresses), maxURLs)]
}

func (c *console) issuePassword(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandLimit)
	defer cancel()
	w, err := c.m.Client.Web(ctx)
	if err == nil && w.Address == "" {
		_, err = c.m.Client.SetWeb(ctx, api.SetWeb{Address: api.DefaultWebAddress})
	}
	if err == nil {
		_, err = c.m.Client.IssueOneTimePassword(ctx)
	}
	return "The one-time password creates or resets one administrator within an hour.", err
}

func (c *console) allowBrowserSetup(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandLimit)
	defer cancel()
	return "Browser setup is on for a day.", c.m.Client.SetBrowserSetup(ctx, api.BrowserSetup{On: true})
}
