package api

import (
	"context"
	"net/http"
	"net/url"
)

// The protocols of a SAN. Fibre Channel needs no connection.
const (
	SANISCSI        = "iscsi"
	SANNVMeTCP      = "nvme-tcp"
	SANFibreChannel = "fc"
)

// The states of a SANPortal and a SANPath.
const (
	SANConnected  = "connected"
	SANConnecting = "connecting" // the first attempt has not ended yet
	SANFailed     = "failed"
)

// SAN describes how a node reaches its storage arrays.
type SAN struct {
	Node         string             `json:"node"`
	Initiator    string             `json:"initiator,omitempty"` // the iSCSI initiator name
	HostNQN      string             `json:"hostNqn,omitempty"`
	FibreChannel []FibreChannelPort `json:"fibreChannel,omitempty"`
	Connections  []SANConnection    `json:"connections,omitempty"`
	Paths        []SANPath          `json:"paths,omitempty"`
	Fault        string             `json:"fault,omitempty"` // why the stored connections cannot be read
}

// FibreChannelPort is a port of a node's host bus adapter.
type FibreChannelPort struct {
	WWPN  string `json:"wwpn"`
	State string `json:"state"` // as the kernel names it, such as Online or Linkdown
}

// SANConnection is a node's connection to one array, without its secrets.
type SANConnection struct {
	Name          string      `json:"name"`
	Protocol      string      `json:"protocol"`
	Target        string      `json:"target,omitempty"`
	CHAP          *CHAP       `json:"chap,omitempty"`
	DiscoveryCHAP *CHAP       `json:"discoveryChap,omitempty"`
	ReadOnly      bool        `json:"readOnly,omitempty"` // it comes from the appliance's setting san
	Portals       []SANPortal `json:"portals"`
	OtherPortals  []string    `json:"otherPortals,omitempty"` // advertised by the array, and not in use
}

// SANPortal is the state of a configured portal.
type SANPortal struct {
	Address string `json:"address"`          // host:port
	State   string `json:"state"`            // connected, connecting or failed
	Reason  string `json:"reason,omitempty"` // of a failure
}

// SANPath is one path from a node to a LUN or a namespace.
type SANPath struct {
	Protocol   string `json:"protocol"`
	Connection string `json:"connection,omitempty"` // empty if Lunar did not create the path
	Portal     string `json:"portal,omitempty"`     // for Fibre Channel, the node's WWPN
	Target     string `json:"target"`               // IQN, NQN or WWPN
	Disk       string `json:"disk"`                 // the kernel's name, such as sdb
	Multipath  string `json:"multipath,omitempty"`  // the device that combines the paths
	WWID       string `json:"wwid,omitempty"`
	Size       int64  `json:"size"`
	State      string `json:"state"` // connected or failed
	Volume     string `json:"volume,omitempty"`
}

// SANCredentials are the CHAP credentials that an array expects. With the mutual pair, the array must authenticate too.
type SANCredentials struct {
	User         string `json:"user"`
	Secret       string `json:"secret"`
	MutualUser   string `json:"mutualUser,omitempty"`
	MutualSecret string `json:"mutualSecret,omitempty"`
}

// ConnectSAN creates a connection, or replaces all of its settings.
type ConnectSAN struct {
	Protocol      string         `json:"protocol,omitempty"` // iscsi, the default, or nvme-tcp
	Portals       []string       `json:"portals"`            // host or host:port; one for each path
	Target        string         `json:"target,omitempty"`   // IQN or NQN; empty: all targets that admit the node
	CHAP          SANCredentials `json:"chap,omitzero"`
	DiscoveryCHAP SANCredentials `json:"discoveryChap,omitzero"`
}

// SANChange has the new state of each node that a call has changed.
type SANChange struct {
	Nodes []SAN `json:"nodes"`
}

func sanPath(node, rest string, allNodes bool) string {
	if allNodes {
		rest += "?all=true"
	}
	return nodePath(node) + "/san" + rest
}

// SAN returns a node's identities, connections and paths.
func (c *clusterClient) SAN(ctx context.Context, node string) (SAN, error) {
	return call[SAN](ctx, &c.requestSender, http.MethodGet, sanPath(node, "", false), nil)
}

// ConnectSAN connects a node, or all nodes, to an array. Nothing changes if the array refuses a node.
func (c *clusterClient) ConnectSAN(ctx context.Context, node, name string, all bool, r ConnectSAN) (SANChange, error) {
	path := sanPath(node, "/connections/"+url.PathEscape(name), all)
	return call[SANChange](ctx, &c.requestSender, http.MethodPut, path, r)
}

// DisconnectSAN removes a connection from a node, or from all nodes. It is refused while a disk is in use.
func (c *clusterClient) DisconnectSAN(ctx context.Context, node, name string, all bool) error {
	return c.do(ctx, http.MethodDelete, sanPath(node, "/connections/"+url.PathEscape(name), all), nil, nil)
}

// RescanSAN makes a node, or all running nodes, look for new targets and LUNs.
func (c *clusterClient) RescanSAN(ctx context.Context, node string, all bool) (SANChange, error) {
	return call[SANChange](ctx, &c.requestSender, http.MethodPost, sanPath(node, "/rescan", all), nil)
}
