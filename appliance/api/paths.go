package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// DiskPaths counts the SAN paths from one node to a volume's disk. The zero value means unknown.
type DiskPaths struct {
	Working int `json:"working"`
	Total   int `json:"total"` // includes paths that worked earlier and that the kernel has removed
}

// Degraded reports whether a disk with several paths has lost at least one.
func (p DiskPaths) Degraded() bool { return p.Total > 1 && p.Working < p.Total }

// String returns a text such as "1 of 2", or "" if the paths are unknown.
func (p DiskPaths) String() string {
	if p.Total == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d", p.Working, p.Total)
}

// Hosts lists the hosts that are logged in to a target.
type Hosts struct {
	Hosts  []Host   `json:"hosts"`
	Silent []string `json:"silent,omitempty"` // nodes that did not answer
}

// Host is an initiator name with its paths.
type Host struct {
	Initiator string     `json:"initiator"`
	Alias     string     `json:"alias,omitempty"`
	Sessions  int        `json:"sessions"`
	Nodes     []string   `json:"nodes"` // on which it has a session
	Paths     []HostPath `json:"paths"` // working and lost
}

// HostPath leads from an address of a host to a portal of a node. It carries one session for each target.
type HostPath struct {
	Node     string `json:"node"`
	Portal   string `json:"portal"`  // host:port
	Address  string `json:"address"` // of the host, without a port
	Sessions int    `json:"sessions"`

	LostTargets []string  `json:"lostTargets,omitempty"` // whose sessions on this path ended without a logout
	LostSince   time.Time `json:"lostSince,omitzero"`
}

// LostPaths returns the paths on which a session is missing.
func (h *Host) LostPaths() (lost []HostPath) {
	for _, p := range h.Paths {
		if len(p.LostTargets) > 0 {
			lost = append(lost, p)
		}
	}
	return lost
}

// Hosts lists the hosts of all nodes, ordered by initiator name.
func (c *targetClient) Hosts(ctx context.Context) (Hosts, error) {
	return call[Hosts](ctx, &c.requestSender, http.MethodGet, "/v1/hosts", nil)
}

// ForgetHostPaths stops expecting the paths that a host has lost.
func (c *targetClient) ForgetHostPaths(ctx context.Context, initiator string) error {
	return c.do(ctx, http.MethodDelete, "/v1/hosts/"+url.PathEscape(initiator)+"/lost-paths", nil, nil)
}

// ForgetSANPaths stops expecting the SAN paths that a node's kernel no longer has.
func (c *clusterClient) ForgetSANPaths(ctx context.Context, node string) error {
	return c.do(ctx, http.MethodDelete, "/v1/nodes/"+url.PathEscape(node)+"/lost-paths", nil, nil)
}
