package api

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// Machine describes the machine on which a node runs.
type Machine struct {
	Node       string `json:"node"`
	Version    string `json:"version"`   // of lunard
	Appliance  bool   `json:"appliance"` // it runs the bootable image
	System     string `json:"system"`    // the operating system's name
	Kernel     string `json:"kernel"`
	SecureBoot string `json:"secureBoot"`      // enabled, disabled or unsupported
	Model      string `json:"model,omitempty"` // vendor and product

	Heartbeats        string `json:"heartbeats,omitempty"`        // ebpf or sockets; absent without a cluster
	HeartbeatFallback string `json:"heartbeatFallback,omitempty"` // why eBPF is not used

	CPUModel        string  `json:"cpuModel"`
	CPUs            int     `json:"cpus"`
	Load            float64 `json:"load"`            // average of the last minute
	Memory          int64   `json:"memory"`          // bytes
	MemoryAvailable int64   `json:"memoryAvailable"` // bytes

	Booted       time.Time `json:"booted"`
	Time         time.Time `json:"time"`
	Synchronized bool      `json:"synchronized"` // a time service disciplines the clock

	Slots      []MachineSlot `json:"slots,omitempty"`      // only of an appliance
	SlotStatus string        `json:"slotStatus,omitempty"` // what the next boot does
}

// MachineSlot is one of the two system partitions of an appliance.
type MachineSlot struct {
	Name    string `json:"name"`              // a or b
	Version string `json:"version,omitempty"` // absent without a complete image
	Booted  bool   `json:"booted,omitempty"`
	Default bool   `json:"default,omitempty"`
	Failed  bool   `json:"failed,omitempty"` // its trial failed
	Left    int    `json:"left,omitempty"`   // remaining boots of its trial
}

// Machine describes a node's hardware, clock and software.
func (c *clusterClient) Machine(ctx context.Context, node string) (Machine, error) {
	return call[Machine](ctx, &c.requestSender, http.MethodGet, nodePath(node)+"/machine", nil)
}

// RebootNode drains an appliance node and reboots it. The node resumes after the boot. Without force, a reboot that
// would cause an outage is refused.
func (c *clusterClient) RebootNode(ctx context.Context, node string, force bool) error {
	return c.do(ctx, http.MethodPost, nodePath(node)+"/reboot?force="+strconv.FormatBool(force), nil, nil)
}

// Settings lists the configuration with which the node runs.
func (c *webClient) Settings(ctx context.Context) ([]Setting, error) {
	return call[[]Setting](ctx, &c.requestSender, http.MethodGet, "/v1/settings", nil)
}

// SupportBundle writes a tar.gz archive with the logs and state of a node to w. The empty name means all nodes.
func (c *monitorClient) SupportBundle(ctx context.Context, node string, w io.Writer) error {
	return c.exchange(ctx, http.MethodGet, "/v1/support-bundle?node="+url.QueryEscape(node), nil, func(r io.Reader) error {
		_, err := io.Copy(w, r)
		return err
	})
}
