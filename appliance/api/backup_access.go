package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// PinBackup asks to keep a restore point regardless of its retention, or to let it expire again.
type PinBackup struct {
	Volume  string `json:"volume"` // or its folder at the destination
	From    string `json:"from"`   // like RunBackup.To
	EnvFile string `json:"env_file,omitempty"`
	Point   string `json:"point,omitempty"` // the newest point whose name starts so
}

// PinnedBackup names the point that a PinBackup has meant.
type PinnedBackup struct {
	Point    string   `json:"point"`
	Warnings []string `json:"warnings,omitempty"`
}

// MapBackup asks the node to serve an image of a restore point as a read-only LUN.
type MapBackup struct {
	Image   string   `json:"image"` // like RestoreBackup.Image
	From    string   `json:"from"`  // a folder, or dest:NAME on NFS or SMB
	EnvFile string   `json:"env_file,omitempty"`
	Point   string   `json:"point,omitempty"`
	Allow   []string `json:"allow"`              // the initiators that may log in
	LimitNS int64    `json:"limit_ns,omitempty"` // the mapping ends then; default BackupLimit
}

// BackupMapping is LUN 0 of a target that exists only on one node, until that node stops.
type BackupMapping struct {
	ID       string    `json:"id"`
	Node     string    `json:"node"`
	Image    string    `json:"image"`
	Point    string    `json:"point"`
	Size     int64     `json:"size"`
	Target   string    `json:"target"`
	Allow    []string  `json:"allow"`
	Until    time.Time `json:"until"`
	Warnings []string  `json:"warnings,omitempty"`
}

// PinBackup pins a restore point. Like the mappings, it needs the feature backup-access.
func (c *backupClient) PinBackup(ctx context.Context, r PinBackup) (PinnedBackup, error) {
	return call[PinnedBackup](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/pin", r)
}

// UnpinBackup removes a point's pins, except for the pins of this cluster's mappings.
func (c *backupClient) UnpinBackup(ctx context.Context, r PinBackup) (PinnedBackup, error) {
	return call[PinnedBackup](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/unpin", r)
}

// MapBackup returns when hosts can read the LUN.
func (c *backupClient) MapBackup(ctx context.Context, r MapBackup) (BackupMapping, error) {
	return call[BackupMapping](ctx, &c.requestSender, http.MethodPost, "/v1/backup-mappings", r)
}

// BackupMappings lists the mappings of all nodes.
func (c *backupClient) BackupMappings(ctx context.Context) ([]BackupMapping, error) {
	return call[[]BackupMapping](ctx, &c.requestSender, http.MethodGet, "/v1/backup-mappings", nil)
}

// UnmapBackup ends a mapping. It needs force while a host is logged in.
func (c *backupClient) UnmapBackup(ctx context.Context, id string, force bool) error {
	return c.do(ctx, http.MethodDelete, fmt.Sprintf("/v1/backup-mappings/%s?force=%t", url.PathEscape(id), force), nil, nil)
}
