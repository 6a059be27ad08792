package api

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Defaults and upper bounds of the time limits in BeginBackup.
const (
	BackupLimit    = 24 * time.Hour // a backup is ended after this time
	MaxBackupLimit = 7 * 24 * time.Hour
	BackupWait     = 30 * time.Second // see BeginBackup.WaitNS
	MaxBackupWait  = 10 * time.Minute
)

// BeginBackup requests a point-in-time copy of a volume's images, served by NBD.
type BeginBackup struct {
	Volume   string   `json:"volume"`
	Images   []string `json:"images,omitempty"`   // VOLUME/PATH each; default: all
	Node     string   `json:"node,omitempty"`     // coordinates and serves; default: local node
	Snapshot string   `json:"snapshot,omitempty"` // name to keep it under after EndBackup
	Since    string   `json:"since,omitempty"`    // report changes since this snapshot
	Redirect bool     `json:"redirect,omitempty"` // redirect all nodes' I/O during the backup
	NoHooks  bool     `json:"no_hooks,omitempty"` // skip the images' hooks
	Attached bool     `json:"attached,omitempty"` // end when the caller disconnects
	Listen   string   `json:"listen,omitempty"`   // ADDRESS:PORT to serve NBD over TLS too

	LimitNS int64  `json:"limit_ns,omitempty"` // default BackupLimit
	WaitNS  *int64 `json:"wait_ns,omitempty"`  // has no effect

	Bandwidth int64 `json:"bandwidth,omitempty"` // bytes per second that all NBD clients together read; 0: no limit
}

// Backup describes a running backup.
type Backup struct {
	ID       string        `json:"id"`
	Volume   string        `json:"volume"`
	Node     string        `json:"node"`         // serves the images
	To       string        `json:"to,omitempty"` // the destination of a RunBackup, which serves nothing
	Snapshot string        `json:"snapshot"`
	Since    string        `json:"since,omitempty"`
	Keep     bool          `json:"keep"` // the snapshot is kept after EndBackup
	Redirect bool          `json:"redirect"`
	Attached bool          `json:"attached"`
	Begun    time.Time     `json:"begun"`
	Until    time.Time     `json:"until"`              // the backup ends by then
	WaitNS   int64         `json:"wait_ns"`            // as requested
	HoldNS   int64         `json:"hold_ns"`            // how long the images' I/O was paused
	Hooks    int           `json:"hooks,omitempty"`    // number of hooks that ran
	Warnings []string      `json:"warnings,omitempty"` // from the hooks after the snapshot
	Socket   string        `json:"socket"`             // a unix socket on the node
	Address  string        `json:"address,omitempty"`
	Images   []BackupImage `json:"images"`
	Keys     *BackupKeys   `json:"keys,omitempty"`   // only in the response to BeginBackup
	Silent   string        `json:"silent,omitempty"` // why the serving node gave no details

	Bandwidth int64 `json:"bandwidth,omitempty"` // bytes per second, as requested
}

// BackupImage is one image of a backup, read-only by NBD.
type BackupImage struct {
	Image   string `json:"image"`             // VOLUME/PATH
	Export  string `json:"export"`            // name of the NBD export
	URI     string `json:"uri"`               // for the unix socket
	TLSURI  string `json:"tls_uri,omitempty"` // for TLS; does not name the keys
	Size    int64  `json:"size"`              // bytes
	Data    int64  `json:"data"`              // bytes that are allocated
	Changed *int64 `json:"changed,omitempty"` // upper bound of bytes changed after Since
	Bitmap  string `json:"bitmap,omitempty"`  // NBD metadata context with the changes
	Read    int64  `json:"read"`              // bytes that were served
}

// BackupKeys are a backup tool's TLS credentials, in PEM. They are valid for one backup.
type BackupKeys struct {
	CA   string `json:"ca"`
	Cert string `json:"cert"`
	Key  string `json:"key"`
}

// BackupEnd is the last line that an attached caller receives.
type BackupEnd struct {
	Reason string `json:"reason"`
}

// Backups lists the backups that are under way on all nodes.
func (c *backupClient) Backups(ctx context.Context) ([]Backup, error) {
	return call[[]Backup](ctx, &c.requestSender, http.MethodGet, "/v1/backups", nil)
}

// BeginBackup begins a backup that lasts until EndBackup or its time limit.
func (c *backupClient) BeginBackup(ctx context.Context, r BeginBackup) (Backup, error) {
	r.Attached = false
	return call[Backup](ctx, &c.requestSender, http.MethodPost, "/v1/backups", r)
}

// EndBackup ends a backup, given its ID or the name of a volume that has only one.
func (c *backupClient) EndBackup(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, "/v1/backups/"+url.PathEscape(name), nil, nil)
}

// AttachedBackup begins a backup that ends with ctx or the calling process. It passes the backup to
// begun, waits for its end, and returns the reason for the end.
func (c *backupClient) AttachedBackup(ctx context.Context, r BeginBackup, begun func(Backup) error) (reason string, err error) {
	r.Attached = true
	err = c.exchange(ctx, http.MethodPost, "/v1/backups", r, func(body io.Reader) error {
		lines := bufio.NewReader(body)
		var b Backup
		if err := c.readLine(ctx, lines, &b); err != nil {
			return err
		}
		if err := begun(b); err != nil {
			return err
		}
		var end BackupEnd
		err := c.readLine(ctx, lines, &end)
		reason = end.Reason
		return err
	})
	return reason, err
}
