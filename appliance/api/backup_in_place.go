package api

import (
	"context"
	"net/http"
)

// RestoreInPlace requests that an image get the content of a restore point, and stay the same disk to
// its hosts. The image is found by its identity, also after a rename or a move. As names another image to replace.
// If the disk has another name on its volume and another disk has taken Image, Point and Force together confirm Image.
type RestoreInPlace struct {
	RestoreBackup
	Force bool `json:"force,omitempty"` // although hosts are logged in to a target that maps it
}

// ReplacedImage is the result of RestoreInPlace.
type ReplacedImage struct {
	Image    Image    `json:"image"`
	Point    string   `json:"point"`
	Snapshot string   `json:"snapshot,omitempty"` // has the replaced content; none if the image was deleted
	Warnings []string `json:"warnings,omitempty"`
}

// RestoreInPlace replaces an image's content atomically, and waits for it.
func (c *backupClient) RestoreInPlace(ctx context.Context, r RestoreInPlace) (ReplacedImage, error) {
	return call[ReplacedImage](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/restore-in-place", r)
}
