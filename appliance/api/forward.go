package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// Forward says where the disk of a Kubernetes volume is after its moves. Its handle keeps an earlier name for good.
// The record outlasts the image, since the IDs of its snapshots have that name too.
type Forward struct {
	Image string   `json:"image"` // VOLUME/PATH now
	Names []string `json:"names"` // VOLUME/PATH each, from which it has moved; the first is the oldest

	Finishing bool `json:"finishing,omitempty"` // some of its snapshots may not have arrived yet
}

// Forwards lists the forwards of the images with that path on any volume, or all if the path is empty.
// It needs the feature image-move.
func (c *imageClient) Forwards(ctx context.Context, path string) ([]Forward, error) {
	return call[[]Forward](ctx, &c.requestSender, http.MethodGet, "/v1/forwards?path="+url.QueryEscape(path), nil)
}

// DeleteForward deletes the forward that has a name, so that a handle means that place again. It needs force
// unless the image and its snapshots are known to be gone, and is refused while hosts are attached.
func (c *imageClient) DeleteForward(ctx context.Context, name string, force bool) error {
	path, err := imagePath(name)
	if err != nil {
		return err
	}
	path = strings.Replace(path, "/images/", "/forwards/", 1)
	return c.do(ctx, http.MethodDelete, fmt.Sprintf("%s?force=%t", path, force), nil, nil)
}
