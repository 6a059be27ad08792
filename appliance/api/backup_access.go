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

// Bounds and default of MapBackup.OverlaySize.
const (
	MinOverlaySize     = 1 << 20
	DefaultOverlaySize = 2 << 30
	MaxOverlaySize     = 16 << 30
)

// MapBackup asks the node to serve an image of a restore point as a LUN. Writes go to a temporary overlay, so that the
// journal of a file system can replay. They never reach the backup, and are discarded when the mapping ends.
type MapBackup struct {
	Image   string   `json:"image"` // like RestoreBackup.Image
	From    string   `json:"from"`  // like RunBackup.To, but not restic
	EnvFile string   `json:"env_file,omitempty"`
	Point   string   `json:"point,omitempty"`
	Allow   []string `json:"allow"`              // the initiators, hosts or host groups that may log in
	LimitNS int64    `json:"limit_ns,omitempty"` // the mapping ends then; default BackupLimit

	ReadOnly    bool  `json:"read_only,omitempty"`    // refuse writes, as release 0.8 always does
	OverlaySize int64 `json:"overlay_size,omitempty"` // in bytes; default DefaultOverlaySize

	// CHAP is what hosts must prove; see GenerateCHAP. The caller chooses it, because a job's result keeps no secret.
	CHAP   *AttachmentCHAP `json:"chap,omitempty"`
	NoCHAP bool            `json:"no_chap,omitempty"` // instead of CHAP: an allowed initiator name suffices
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
	Warnings []string  `json:"warnings,omitempty"` // also the causes of failed reads and writes

	OverlaySize int64 `json:"overlay_size,omitempty"` // 0: the LUN is read-only
	OverlayUsed int64 `json:"overlay_used,omitempty"`
}

// PinBackup pins a restore point. Like the mappings, it needs the feature backup-access.
func (c *backupClient) PinBackup(ctx context.Context, r PinBackup) (PinnedBackup, error) {
	return call[PinnedBackup](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/pin", r)
}

// UnpinBackup removes a point's pins, except for the pins of this cluster's mappings.
func (c *backupClient) UnpinBackup(ctx context.Context, r PinBackup) (PinnedBackup, error) {
	return call[PinnedBackup](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/unpin", r)
}

// MapBackup returns when hosts can read the LUN. It first verifies the whole of each file that has no checksums.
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
