package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// RecoveredImage is an image that a repair has moved to the folder lost+found. Under its Name it can be shown,
// exported, cloned, deleted, and renamed to any free path.
type RecoveredImage struct {
	Volume    string    `json:"volume"`
	Path      string    `json:"path"`      // begins with lost+found/
	Size      int64     `json:"size"`      // bytes that a guest sees
	Allocated int64     `json:"allocated"` // bytes that it occupies
	Modified  time.Time `json:"modified,omitzero"`

	Origin   string    `json:"origin,omitempty"`   // the path that it had in the volume, if that is known
	Mapped   []Mapping `json:"mapped,omitempty"`   // the LUNs of Origin
	Obstacle string    `json:"obstacle,omitempty"` // why RecoverImages does not put it back
}

// Name returns VOLUME/PATH.
func (r *RecoveredImage) Name() string { return r.Volume + "/" + r.Path }

// RecoverImages puts recovered images back at their origins. It never replaces a file.
type RecoverImages struct {
	Path string `json:"path,omitempty"` // an image or a folder in lost+found; default: all
}

// Recovery is the result of RecoverImages.
type Recovery struct {
	PutBack []RecoveredImage `json:"putBack"` // each is at its Origin now
	Left    []RecoveredImage `json:"left"`    // each has an Obstacle
}

// RecoveredImages lists the recovered images of a volume, or of all volumes if the name is empty. It needs the feature
// recovered-images.
func (c *imageClient) RecoveredImages(ctx context.Context, volume string) ([]RecoveredImage, error) {
	path := "/v1/recovered-images?volume=" + url.QueryEscape(volume)
	return call[[]RecoveredImage](ctx, &c.requestSender, http.MethodGet, path, nil)
}

// RecoverImages puts recovered images back. It needs the feature recovered-images.
func (c *imageClient) RecoverImages(ctx context.Context, volume string, r RecoverImages) (Recovery, error) {
	return call[Recovery](ctx, &c.requestSender, http.MethodPost, volumePath(volume)+"/recover", r)
}
