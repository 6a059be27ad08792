package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"time"
)

// The roles of a network.
const (
	RoleNone             = "none"
	RoleClient           = "client" // iSCSI, but no traffic between nodes
	RoleCluster          = "cluster"
	RoleClusterAndClient = "cluster-and-client"
)

// The range of a network's metric set by hand.
const (
	MinMetric = 1
	MaxMetric = 0x0FFFFFFF
)

// NetworkState is a network's condition as the responding node sees it.
type NetworkState string

// The states of a network.
const (
	NetworkUp          NetworkState = "Up"          // it can carry cluster traffic to all its nodes
	NetworkPartitioned NetworkState = "Partitioned" // it can carry cluster traffic to only some nodes
	NetworkDown        NetworkState = "Down"        // it can carry cluster traffic to no node
	NetworkUnavailable NetworkState = "Unavailable" // the responding node is absent or alone on it
)

// Network is the set of the nodes' interfaces in one subnet.
type Network struct {
	Name       string          `json:"name"`
	Metric     uint32          `json:"metric"` // the lowest carries cluster traffic
	AutoMetric bool            `json:"autoMetric"`
	Role       string          `json:"role"`
	Subnets    []string        `json:"subnets"`
	State      NetworkState    `json:"state"`
	Gateway    bool            `json:"gateway"`         // it has some node's default route
	Speed      uint32          `json:"speed,omitempty"` // Mbit/s of the slowest link; 0: unknown
	MTU        int             `json:"mtu"`             // the smallest, bytes
	Members    []NetworkMember `json:"members"`         // by node number

	// it is offered to live migration now
	LiveMigration       bool `json:"liveMigration"`
	LiveMigrationChosen bool `json:"liveMigrationChosen,omitempty"` // the user prefers it for that

	// it exists only inside each node, like a bridge for containers, and has the role none
	Local bool `json:"local,omitempty"`
	// why it cannot carry cluster traffic although heartbeats pass
	Faults []NetworkFault `json:"faults,omitempty"`
}

// The kinds of a NetworkFault.
const (
	FaultMTU  = "mtu"  // full-size packets are dropped
	FaultIPv6 = "ipv6" // IPv6 does not work, and the cluster addresses need it
)

// CarriesCluster reports whether the network's role allows traffic between nodes.
func (n *Network) CarriesCluster() bool { return n.Role != RoleNone && n.Role != RoleClient }

// NetworkFault is a reason why a network cannot carry cluster traffic.
type NetworkFault struct {
	Kind string `json:"kind"` // mtu or ipv6
	Text string `json:"text"` // names the nodes, interfaces and settings
}

// NetworkMember is a node's interface on a network.
type NetworkMember struct {
	Node      string   `json:"node"`
	Interface string   `json:"interface"`
	Addresses []string `json:"addresses"`
	Up        bool     `json:"up"` // with a carrier
	MTU       int      `json:"mtu"`
	Speed     uint32   `json:"speed,omitempty"` // Mbit/s; 0: not known
}

// Networks lists the cluster's networks, for `network list`.
type Networks struct {
	Node     string    `json:"node"`               // the responding node
	Method   string    `json:"method,omitempty"`   // as in Heartbeats
	Fallback string    `json:"fallback,omitempty"` // why Method is not kernel
	Networks []Network `json:"networks"`
	Warnings []string  `json:"warnings,omitempty"` // configuration mistakes that were tolerated

	FallbackRoutes []FallbackRoute `json:"fallbackRoutes,omitempty"`
}

// FallbackRoute leads to a node that shares no working network with the responding one, but answers on
// one of its links.
type FallbackRoute struct {
	Peer      string `json:"peer"`
	Interface string `json:"interface"` // of the responding node
	Address   string `json:"address"`   // of the peer
}

// SetNetwork changes a network. Nil fields stay as they are.
type SetNetwork struct {
	Role   *string `json:"role,omitempty"`
	Metric *uint32 `json:"metric,omitempty"` // 0: automatic
	// LiveMigration makes this the preferred network for live migration; false clears the choice.
	LiveMigration *bool `json:"liveMigration,omitempty"`
	// Force sets the role none although hosts are logged in on the network, and ends their sessions.
	Force bool `json:"force,omitempty"`
}

// Heartbeats describes the heartbeat paths from a node to its peers.
type Heartbeats struct {
	Node      string          `json:"node"`
	Time      time.Time       `json:"time"`
	Method    string          `json:"method,omitempty"` // timestamps: kernel or socket; empty: off
	Fallback  string          `json:"fallback,omitempty"`
	Interval  time.Duration   `json:"intervalNs"`  // between two heartbeats of a path
	Threshold time.Duration   `json:"thresholdNs"` // a path is lost after this much silence
	Paths     []HeartbeatPath `json:"paths"`       // by peer, network and family
}

// RTTBuckets is the number of round-trip buckets. Bucket i counts those from 2^i to 2^(i+1) ns.
const RTTBuckets = 32

// HeartbeatPath is one network path to a peer. Times are in ns; a negative time means never.
type HeartbeatPath struct {
	Peer    string        `json:"peer"`
	Network string        `json:"network"`
	Family  string        `json:"family"` // IPv4 or IPv6
	Local   string        `json:"local,omitempty"`
	Remote  string        `json:"remote,omitempty"`
	State   string        `json:"state"`          // up, suspect, new or lost
	Health  string        `json:"health"`         // peer: healthy, daemon stalled, lost, unknown
	Down    string        `json:"down,omitempty"` // why it is lost, unless by silence
	Route   bool          `json:"route"`          // it carries cluster traffic to the peer
	Last    time.Duration `json:"lastNs"`         // since the last sign of life
	Daemon  time.Duration `json:"daemonNs"`       // since the peer's lunard last beat

	// DroppedSize is the MTU in bytes if packets of that size are dropped, and otherwise 0.
	DroppedSize int `json:"droppedSize,omitempty"`

	Sent       uint64 `json:"sent"`
	Beats      uint64 `json:"beats"`
	Answers    uint64 `json:"answers"`
	Gaps       uint64 `json:"gaps"` // missing sequence numbers
	Reordered  uint64 `json:"reordered"`
	Duplicates uint64 `json:"duplicates"`
	Replayed   uint64 `json:"replayed"`
	Forged     uint64 `json:"forged"`
	Restarts   uint64 `json:"restarts"`

	Jitter  time.Duration      `json:"jitterNs"`
	LastRTT time.Duration      `json:"rttNs"`
	MinRTT  time.Duration      `json:"rttMinNs"`
	RTT     [RTTBuckets]uint32 `json:"rtt"`
}

// Quantile returns the upper bound of the bucket that holds the round-trip quantile for a share
// from 0 to 1. It returns 0 if there were no round trips.
func (p *HeartbeatPath) Quantile(share float64) time.Duration {
	var total, sum uint64
	for _, n := range p.RTT {
		total += uint64(n)
	}
	for i, n := range p.RTT {
		if sum += uint64(n); total > 0 && float64(sum) >= share*float64(total) {
			return time.Duration(1) << (i + 1)
		}
	}
	return 0
}

// Outcome is the result of a Check.
type Outcome string

// The outcomes of a check.
const (
	Pass    Outcome = "PASS"
	Warning Outcome = "WARNING"
	Failure Outcome = "FAILURE"
)

// Check is one finding of `cluster validate`.
type Check struct {
	Outcome Outcome `json:"outcome"`
	Name    string  `json:"check"`
	Found   string  `json:"found"`            // in words
	Advice  string  `json:"advice,omitempty"` // what to do, unless it passed

	NotApplicable bool `json:"notApplicable,omitempty"` // it passed because it had nothing to look at
}

// Validation is the result of `cluster validate`.
type Validation struct {
	Node   string    `json:"node"` // the node that ran the checks
	Time   time.Time `json:"time"`
	Checks []Check   `json:"checks"`
}

// Count returns the number of checks with outcome o.
func (v *Validation) Count(o Outcome) int {
	n := 0
	for i := range v.Checks {
		if v.Checks[i].Outcome == o {
			n++
		}
	}
	return n
}

// Networks lists the cluster's networks.
func (c *networkClient) Networks(ctx context.Context) (Networks, error) {
	return call[Networks](ctx, &c.requestSender, http.MethodGet, "/v1/networks", nil)
}

// SetNetwork changes a network's role or metric.
func (c *networkClient) SetNetwork(ctx context.Context, name string, r SetNetwork) (Network, error) {
	return call[Network](ctx, &c.requestSender, http.MethodPatch, "/v1/networks/"+url.PathEscape(name), r)
}

// Heartbeats returns the current state of the node's heartbeat paths.
func (c *networkClient) Heartbeats(ctx context.Context) (Heartbeats, error) {
	return call[Heartbeats](ctx, &c.requestSender, http.MethodGet, "/v1/heartbeats", nil)
}

// ValidateCluster checks for faults that would make a failover fail. It takes some seconds.
func (c *networkClient) ValidateCluster(ctx context.Context) (Validation, error) {
	return call[Validation](ctx, &c.requestSender, http.MethodPost, "/v1/cluster/validate", nil)
}

// UnmarshalJSON rejects unknown outcomes, which another version might send.
func (o *Outcome) UnmarshalJSON(data []byte) error {
	var text string
	if err := json.Unmarshal(data, &text); err != nil {
		return err
	}
	switch *o = Outcome(text); *o {
	case Pass, Warning, Failure:
		return nil
	}
	return Errorf(Failed, "%q is not a valid check result", text)
}
