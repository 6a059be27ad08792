package api

import (
	"context"
	"net/http"
)

// The types of a fence device.
const (
	FenceIPMI    = "ipmi"
	FenceRedfish = "redfish"
)

// FenceDevice is the BMC through which the other nodes power a node off.
type FenceDevice struct {
	Node     string `json:"node"`
	Type     string `json:"type,omitempty"`    // ipmi or redfish; empty if the node has no device
	Address  string `json:"address,omitempty"` // IP:port
	User     string `json:"user,omitempty"`
	Cipher   int    `json:"cipher,omitempty"`
	Insecure bool   `json:"insecure,omitempty"`
	Verified bool   `json:"verified,omitempty"` // the BMC has the node's system UUID, and the user may power off

	Fingerprint string `json:"fingerprint,omitempty"` // the SHA-256 hash of the pinned TLS certificate

	ConfiguredAgent bool `json:"configuredAgent,omitempty"` // the responding node's lunard.toml has an agent for the node
}

// SetFenceDevice creates or replaces a node's fence device.
type SetFenceDevice struct {
	Type     string `json:"type"`    // ipmi or redfish
	Address  string `json:"address"` // an IP address with an optional port
	User     string `json:"user"`
	Password string `json:"password"`
	Cipher   int    `json:"cipher,omitempty"`   // IPMI's cipher suite, 3 or 17; 0 negotiates it
	Insecure bool   `json:"insecure,omitempty"` // Redfish: accept any TLS certificate instead of pinning one
	Force    bool   `json:"force,omitempty"`    // accept a device that cannot be verified
}

// FenceDeviceTest is the result of a test that has passed.
type FenceDeviceTest struct {
	Node     string   `json:"node"`
	From     []string `json:"from"`  // the nodes that have reached the BMC
	Power    string   `json:"power"` // on or off
	Verified bool     `json:"verified"`

	Doubt       string `json:"doubt,omitempty"`       // why the device is not verified
	Fingerprint string `json:"fingerprint,omitempty"` // the SHA-256 hash of the pinned TLS certificate
}

// FenceDevices lists the storage nodes with their fence devices. The list is empty outside a cluster.
func (c *clusterClient) FenceDevices(ctx context.Context) ([]FenceDevice, error) {
	return call[[]FenceDevice](ctx, &c.requestSender, http.MethodGet, "/v1/fence-devices", nil)
}

// SetFenceDevice tests a node's fence device and stores it for the cluster.
func (c *clusterClient) SetFenceDevice(ctx context.Context, node string, r SetFenceDevice) (FenceDeviceTest, error) {
	return call[FenceDeviceTest](ctx, &c.requestSender, http.MethodPut, nodePath(node)+"/fence-device", r)
}

// RemoveFenceDevice removes a node's fence device, unless a volume depends on it.
func (c *clusterClient) RemoveFenceDevice(ctx context.Context, node string) error {
	return c.do(ctx, http.MethodDelete, nodePath(node)+"/fence-device", nil, nil)
}

// TestFenceDevice has each other node read the power state, the identity and the user's privileges from a node's BMC.
// It powers nothing off.
func (c *clusterClient) TestFenceDevice(ctx context.Context, node string) (FenceDeviceTest, error) {
	return call[FenceDeviceTest](ctx, &c.requestSender, http.MethodPost, nodePath(node)+"/fence-device/test", nil)
}
