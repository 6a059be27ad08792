// Package expiry reports the certificates and API tokens that will expire or have expired.
//
// It covers whatever does not renew itself. The certificates that lunard issues for the console and the API do, and
// paired sites pin each other's keys and ignore dates.
//
// # Certificate files
//
// The earliest date in a chain counts, and the latest in a CA bundle. The files are checked every 10 s.
package expiry

import (
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

// warningPeriod is how long before an expiry its problem begins.
const warningPeriod = 30 * 24 * time.Hour

// Deps holds the arguments of NewMonitor.
type Deps struct {
	Node     string        // this node's name
	Interval time.Duration // between two readings of the files
	Files    func() []File // those in use now

	// These return nil if there is no such certificate.
	NodeCertificate, NodeAuthority, ClusterAuthority func() *x509.Certificate

	Tokens             func(context.Context) ([]api.AccessToken, error)
	ChannelAuthorities func(context.Context) (map[string]string, error) // PEM, by the alert channel's name
}

// certificate is a certificate's end, or why the end is not known.
type certificate struct {
	id     string // in keys and metrics
	title  string // in texts
	advice string
	end    time.Time
	err    error
}

// Monitor knows the expiry dates.
type Monitor struct {
	d Deps

	// The results of the last readings.
	local, shared atomic.Pointer[[]certificate]
	tokens        atomic.Pointer[[]api.AccessToken]
}

// NewMonitor returns a Monitor. It starts no goroutine.
func NewMonitor(d Deps) *Monitor { return &Monitor{d: d} }

func load[T any](p *atomic.Pointer[[]T]) []T {
	if all := p.Load(); all != nil {
		return *all
	}
	return nil
}

// Run reads this node's certificates until ctx ends, so that neither a status nor a scrape waits for a file.
func (m *Monitor) Run(ctx context.Context) {
	for {
		m.local.Store(new(m.readLocal()))
		if clock.Sleep(ctx, m.d.Interval) != nil {
			return
		}
	}
}

const checkClock = "check the node's clock; "

func (m *Monitor) readLocal() (all []certificate) {
	for _, f := range m.d.Files() {
		c := certificate{id: f.Setting, title: fmt.Sprintf("the certificate in %s (%s)", f.Path, f.Setting)}
		c.advice = "replace the file and restart lunard"
		if f.KeyPath != "" {
			c.advice = "replace the certificate and its key; lunard reads them again within a minute"
		}
		c.end, c.err = f.expiry()
		all = append(all, c)
	}
	if cert := m.d.NodeCertificate(); cert != nil {
		all = append(all, certificate{id: "node", title: "the node certificate", end: cert.NotAfter,
			advice: checkClock + "the automatic renewal needs the cluster database and a valid cluster authority"})
	}
	if cert := m.d.NodeAuthority(); cert != nil {
		all = append(all, certificate{id: "node-authority", title: "the certificate authority", end: cert.NotAfter,
			advice: checkClock + "or remove api-ca.pem from the state directory, restart lunard, " +
				"and give clients the new fingerprint"})
	}
	return all
}

// NodeProblems is a health.NodeSource.
func (m *Monitor) NodeProblems() (problems []api.Problem) {
	now := time.Now()
	for _, c := range load(&m.local) {
		subject := problemkind.Subject{Name: m.d.Node, ID: c.id}
		c.title += " of node " + m.d.Node
		if c.err != nil {
			problems = append(problems, problemkind.CertificateUnusable.Newf(subject, "%s cannot be used: %v", c.title, c.err))
			continue
		}
		found := c.judge(problemkind.CertificateExpiring, problemkind.CertificateExpired, subject, now)
		problems = append(problems, found...)
	}
	return problems
}

// judge returns the certificate's problem, if it has one.
func (c *certificate) judge(expiring, expired *problemkind.Kind, s problemkind.Subject, now time.Time) []api.Problem {
	kind := expiring
	switch left := c.end.Sub(now); {
	case left > warningPeriod:
		return nil
	case left <= 0:
		kind = expired
	}
	p := kind.Newf(s, "%s %s", c.title, describeEnd(c.end, now))
	p.Advice = c.advice
	return []api.Problem{p}
}

// describeEnd names a date and no remaining time, so that a problem's text stays the same.
func describeEnd(end, now time.Time) string {
	date := end.UTC().Format("2006-01-02 15:04 UTC")
	if end.After(now) {
		return "expires on " + date
	}
	return "expired on " + date
}

// ClusterProblems is a health.ClusterSource.
func (m *Monitor) ClusterProblems(ctx context.Context) (problems []api.Problem, unknown []string) {
	now := time.Now()
	if shared, err := m.readShared(ctx); err != nil {
		unknown = append(unknown, problemkind.AuthorityExpiring.KeyPrefix())
	} else {
		m.shared.Store(&shared)
		for _, c := range shared {
			subject := problemkind.Subject{Name: c.id}
			problems = append(problems, c.judge(problemkind.AuthorityExpiring, problemkind.AuthorityExpired, subject, now)...)
		}
	}
	tokens, err := m.d.Tokens(ctx)
	if err != nil {
		return problems, append(unknown, problemkind.TokenExpiring.KeyPrefix())
	}
	m.tokens.Store(&tokens)
	return append(problems, tokenProblems(tokens, now)...), unknown
}

func (m *Monitor) readShared(ctx context.Context) (all []certificate, _ error) {
	if cert := m.d.ClusterAuthority(); cert != nil {
		all = append(all, certificate{id: "cluster", title: "the cluster's certificate authority", end: cert.NotAfter,
			advice: "check the nodes' clocks; the authority cannot be renewed, so move the volumes to a new cluster"})
	}
	bundles, err := m.d.ChannelAuthorities(ctx)
	for _, name := range slices.Sorted(maps.Keys(bundles)) {
		if end, err := bundleExpiry([]byte(bundles[name])); err == nil { // a channel is stored only with a valid bundle
			all = append(all, certificate{id: "channel:" + name, end: end,
				title:  "the certificate authority of alert channel " + name,
				advice: "add the channel again, with the new authority as its CA file"})
		}
	}
	return all, err
}

// Stats returns the dates of the last readings. It only reads memory.
func (m *Monitor) Stats() metrics.ExpiryStats {
	out := metrics.ExpiryStats{Certificates: map[string]time.Time{}, Tokens: map[string]time.Time{}}
	for _, c := range slices.Concat(load(&m.local), load(&m.shared)) {
		if c.err == nil {
			out.Certificates[c.id] = c.end
		}
	}
	for _, t := range load(&m.tokens) {
		if !t.Expires.IsZero() {
			out.Tokens[t.Name] = t.Expires
		}
	}
	return out
}
