package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"
)

// UpdateState is the state of a rolling update.
type UpdateState string

// The states of a rolling update.
const (
	UpdateNone     UpdateState = "none" // no update was ever started
	UpdateRunning  UpdateState = "running"
	UpdateStopped  UpdateState = "stopped" // by a fault
	UpdateCanceled UpdateState = "canceled"
	UpdateFinished UpdateState = "finished"
)

// UpdateHeadSize is how many bytes of a bundle a dry run needs. They include the manifest and its signature.
const UpdateHeadSize = 128 << 10

// ClusterUpdate describes the latest rolling update.
type ClusterUpdate struct {
	State   UpdateState  `json:"state"`
	ID      string       `json:"id,omitempty"`
	Version string       `json:"version,omitempty"` // of the bundle
	Started time.Time    `json:"started,omitzero"`
	Reason  string       `json:"reason,omitempty"` // why it waits, or why it has stopped
	Nodes   []NodeUpdate `json:"nodes,omitempty"`  // in the order of their turns
}

// NodeUpdate is a node's progress in a rolling update.
type NodeUpdate struct {
	Node string `json:"node"`
	From string `json:"from"` // its version when the update started
	Step string `json:"step"` // pending, verified, installing, installed, rebooting, recovering, done or removed
}

// UpdateOptions are the options of StartUpdate.
type UpdateOptions struct {
	Force         bool // also reboot nodes that cannot be spared
	AllowUnsigned bool // nodes without a trusted key accept any bundle; only through the node's socket
	DryRun        bool // check only the cluster and the first UpdateHeadSize bytes
}

// ClusterUpdate returns the state of the latest rolling update.
func (c *clusterClient) ClusterUpdate(ctx context.Context) (ClusterUpdate, error) {
	return call[ClusterUpdate](ctx, &c.requestSender, http.MethodGet, "/v1/cluster/update", nil)
}

// StartUpdate uploads a bundle and starts a rolling update, which continues without the caller.
func (c *clusterClient) StartUpdate(ctx context.Context, o UpdateOptions, bundle io.Reader) (ClusterUpdate, error) {
	path := fmt.Sprintf("/v1/cluster/update?force=%t&allow-unsigned=%t", o.Force, o.AllowUnsigned)
	if o.DryRun {
		path += "&dry-run"
	}
	return call[ClusterUpdate](ctx, &c.requestSender, http.MethodPut, path, bundle)
}

// CancelUpdate keeps the rolling update from rebooting further nodes.
func (c *clusterClient) CancelUpdate(ctx context.Context) (ClusterUpdate, error) {
	return call[ClusterUpdate](ctx, &c.requestSender, http.MethodPost, "/v1/cluster/update/cancel", nil)
}

// ResumeUpdate continues a rolling update that has stopped or was canceled.
func (c *clusterClient) ResumeUpdate(ctx context.Context) (ClusterUpdate, error) {
	return call[ClusterUpdate](ctx, &c.requestSender, http.MethodPost, "/v1/cluster/update/resume", nil)
}
