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

// Hosts lists the defined hosts and host groups, and the other initiators that are logged in.
type Hosts struct {
	Hosts  []Host      `json:"hosts"`
	Groups []HostGroup `json:"groups"`
	Silent []string    `json:"silent,omitempty"` // nodes that did not answer
	Stale  bool        `json:"stale,omitempty"`  // the database did not answer, so definitions may be old or missing
}

// Host is a defined host, or an initiator that belongs to no host, with its paths.
type Host struct {
	Name       string     `json:"name,omitempty"` // empty: not defined
	Initiators []string   `json:"initiators"`
	Group      string     `json:"group,omitempty"`
	Target     string     `json:"target,omitempty"` // exists once the host has had a disk of its own
	CHAP       *CHAP      `json:"chap,omitempty"`   // for Target
	Disks      []HostDisk `json:"disks,omitempty"`  // without the disks of its group

	Initiator string     `json:"initiator"` // the first of Initiators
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

// Hosts lists the hosts and host groups, with their disks and their paths to all nodes.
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
