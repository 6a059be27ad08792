package api

import (
	"context"
	"net/http"
	"net/url"
)

// BackupListing has the restore points of those folders of a destination that can be read.
type BackupListing struct {
	Points   []BackupPoint  `json:"points"` // of each folder the oldest first
	Unread   []UnreadFolder `json:"unread,omitempty"`
	Warnings []string       `json:"warnings,omitempty"`
}

// UnreadFolder is a folder whose points are not listed, such as one with another password.
type UnreadFolder struct {
	Folder string `json:"folder"`
	Reason string `json:"reason"`
}

// BackupListing is BackupPoints, but goes on after a folder that cannot be read. It fails if no folder
// can.
func (c *backupClient) BackupListing(ctx context.Context, from, envFile, volume string) (BackupListing, error) {
	q := url.Values{"from": {from}, "env_file": {envFile}, "volume": {volume}}
	return call[BackupListing](ctx, &c.requestSender, http.MethodGet, "/v1/backup-points/listing?"+q.Encode(), nil)
}
