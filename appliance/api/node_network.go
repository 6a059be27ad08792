package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// The kinds of network interfaces that Lunar configures.
const (
	InterfaceEthernet = "ethernet"
	InterfaceBond     = "bond"
	InterfaceVLAN     = "vlan"
)

// The modes of a bond.
const (
	BondActiveBackup = "active-backup"
	BondLACP         = "lacp"
)

// NetworkSettings is the network configuration of one node.
type NetworkSettings struct {
	// An Ethernet interface that is not listed follows the machine's boot settings, by default DHCP.
	Interfaces []InterfaceSettings `json:"interfaces,omitempty"`
	DNS        []string            `json:"dns,omitempty"`    // addresses of name servers
	Search     []string            `json:"search,omitempty"` // DNS search domains
	NTP        []string            `json:"ntp,omitempty"`    // time servers; empty: those of the boot settings
}

// InterfaceSettings configures an Ethernet interface, a bond or a VLAN. Bond members have no settings of their own.
type InterfaceSettings struct {
	Name      string        `json:"name"`
	Bond      *BondSettings `json:"bond,omitempty"`
	VLAN      *VLANSettings `json:"vlan,omitempty"`
	DHCP      bool          `json:"dhcp,omitempty"`      // for IPv4 and IPv6
	Addresses []string      `json:"addresses,omitempty"` // with prefix length
	Gateways  []string      `json:"gateways,omitempty"`  // of default routes
	Routes    []StaticRoute `json:"routes,omitempty"`
	DNS       []string      `json:"dns,omitempty"` // name servers on this interface
	MTU       int           `json:"mtu,omitempty"` // 0: the default, which for a VLAN is its parent's MTU
}

// BondSettings makes an interface a bond.
type BondSettings struct {
	Mode    string   `json:"mode"` // active-backup or lacp
	Members []string `json:"members"`
}

// VLANSettings makes an interface a tagged VLAN.
type VLANSettings struct {
	Parent string `json:"parent"` // an Ethernet interface or a bond
	ID     int    `json:"id"`
}

// StaticRoute leads to a subnet through an interface.
type StaticRoute struct {
	To  string `json:"to"`            // with prefix length
	Via string `json:"via,omitempty"` // empty: the subnet is on the link
}

// NetworkLink is the live state of a network interface.
type NetworkLink struct {
	Name      string        `json:"name"`
	Kind      string        `json:"kind"` // ethernet, bond, vlan, or the kernel's name of another kind
	Carrier   bool          `json:"carrier"`
	Speed     int           `json:"speed,omitempty"` // Mbit/s; 0: unknown
	MAC       string        `json:"mac,omitempty"`
	MTU       int           `json:"mtu"`
	Addresses []string      `json:"addresses,omitempty"` // without link-local IPv6 addresses
	Gateways  []string      `json:"gateways,omitempty"`
	Bond      *BondSettings `json:"bond,omitempty"`
	VLAN      *VLANSettings `json:"vlan,omitempty"`
	MemberOf  string        `json:"memberOf,omitempty"` // a bond or bridge
	// of a bond member: active, backup, down or "no LACP partner"
	MemberState string `json:"memberState,omitempty"`
}

// NodeNetwork is a node's network configuration and the state of its links.
type NodeNetwork struct {
	ReadOnly   string                `json:"readOnly,omitempty"` // why Lunar cannot change this node's network
	Settings   NetworkSettings       `json:"settings"`           // including a pending change
	Revision   string                `json:"revision,omitempty"` // identifies Settings
	Links      []NetworkLink         `json:"links"`
	Pending    *PendingNetworkChange `json:"pending,omitempty"`
	RolledBack *NetworkRollback      `json:"rolledBack,omitempty"` // set if the latest change was rolled back
	Problem    string                `json:"problem,omitempty"`    // why Settings are not fully in effect
}

// PendingNetworkChange is a change that rolls back unless it is confirmed.
type PendingNetworkChange struct {
	ID          string `json:"id"`
	Applied     bool   `json:"applied"` // it is in effect, and can be confirmed
	SecondsLeft int    `json:"secondsLeft"`
}

// NetworkRollback says when and why a change was rolled back.
type NetworkRollback struct {
	ID     string    `json:"id"`
	Time   time.Time `json:"time"`
	Reason string    `json:"reason"`
}

// ChangeNodeNetwork replaces a node's network settings.
type ChangeNodeNetwork struct {
	Settings NetworkSettings `json:"settings"`
	Revision string          `json:"revision,omitempty"` // if set, it must be the node's current revision
	Seconds  int             `json:"seconds,omitempty"`  // to confirm the change; 0: 120
	Force    bool            `json:"force,omitempty"`    // even if it interrupts cluster, SAN or host traffic
}

func nodeNetworkPath(node string) string { return "/v1/nodes/" + url.PathEscape(node) + "/network" }

// NodeNetwork returns a node's network settings and links.
func (c *networkClient) NodeNetwork(ctx context.Context, node string) (NodeNetwork, error) {
	return call[NodeNetwork](ctx, &c.requestSender, http.MethodGet, nodeNetworkPath(node), nil)
}

// ChangeNodeNetwork starts a change, which takes effect shortly after the response. The result has no pending change
// if the node already has these settings.
func (c *networkClient) ChangeNodeNetwork(ctx context.Context, node string, r ChangeNodeNetwork) (NodeNetwork, error) {
	return call[NodeNetwork](ctx, &c.requestSender, http.MethodPut, nodeNetworkPath(node), r)
}

// ConfirmNodeNetwork makes a pending change permanent.
func (c *networkClient) ConfirmNodeNetwork(ctx context.Context, node, id string) error {
	return c.do(ctx, http.MethodPut, nodeNetworkPath(node)+"/changes/"+url.PathEscape(id), nil, nil)
}

// RollBackNodeNetwork ends a pending change. The previous settings take effect shortly after the response.
func (c *networkClient) RollBackNodeNetwork(ctx context.Context, node, id string) error {
	return c.do(ctx, http.MethodDelete, nodeNetworkPath(node)+"/changes/"+url.PathEscape(id), nil, nil)
}
