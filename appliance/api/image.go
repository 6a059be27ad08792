package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// CreateImage makes an image, or with From a clone of one.
type CreateImage struct {
	Image string `json:"image"`           // VOLUME/PATH
	Size  int64  `json:"size,omitempty"`  // bytes
	Thick bool   `json:"thick,omitempty"` // allocate everything now
	From  string `json:"from,omitempty"`  // VOLUME/PATH to clone, with its Size and Thick

	Unverified bool `json:"unverified,omitempty"` // From may be an unverified snapshot
}

// Image is a raw file on a volume.
type Image struct {
	Volume    string    `json:"volume"`
	Path      string    `json:"path"`
	Size      int64     `json:"size"`      // bytes that a guest sees
	Allocated int64     `json:"allocated"` // bytes that it occupies
	Mapped    []Mapping `json:"mapped,omitempty"`
	Modified  time.Time `json:"modified"`

	Unreadable bool `json:"unreadable,omitempty"` // its inode is damaged: sizes and time are unknown

	Extents int  `json:"extents,omitempty"` // of its file; in a list or on ext4, only while it is in use
	Crowded bool `json:"crowded,omitempty"` // it has so many extents that defragmenting it pays

	RestoredFrom string `json:"restoredFrom,omitempty"` // in the result of a restore: the point and its folder, in words

	Warnings []string `json:"warnings,omitempty"` // in the result of a restore or an upload

	BackupExempt bool `json:"backupExempt,omitempty"` // the status does not ask for a backup schedule that covers it

	Limit *ImageLimit `json:"limit,omitempty"` // its own or a folder's; absent if there is neither
}

// Name returns VOLUME/PATH.
func (i *Image) Name() string { return i.Volume + "/" + i.Path }

// ImageSnapshot is a snapshot in the list of one image.
type ImageSnapshot struct {
	Name  string    `json:"name"`
	Size  int64     `json:"size"` // bytes that a guest saw
	Taken time.Time `json:"taken"`

	// These are as in Snapshot. They need the feature image-snapshot-states.
	Unfinished bool   `json:"unfinished,omitempty"`
	Stalled    string `json:"stalled,omitempty"`

	Damaged    string `json:"damaged,omitempty"`    // as in Snapshot
	Unverified bool   `json:"unverified,omitempty"` // as in Snapshot
	Unreadable bool   `json:"unreadable,omitempty"` // as in Snapshot
}

// Mapping names a LUN that exports an image.
type Mapping struct {
	Target string `json:"target"`
	LUN    uint16 `json:"lun"`
}

// ChangeImage resizes or renames an image; either Size or Name is set.
type ChangeImage struct {
	Size  int64  `json:"size,omitempty"` // bytes
	Name  string `json:"name,omitempty"` // new VOLUME/PATH, on the same volume
	Force bool   `json:"force,omitempty"`

	GrowOnly bool `json:"growOnly,omitempty"` // an image that has Size or more stays as it is

	BackupExempt *bool `json:"backupExempt,omitempty"` // sets that of the Image; given without Size and Name
}

// SplitImage cuts VOLUME/PATH at its first slash.
func SplitImage(name string) (volume, path string, err error) {
	volume, path, ok := strings.Cut(name, "/")
	if !ok || volume == "" || path == "" {
		return "", "", Errorf(Invalid, "%q does not name an image", name).WithHint("write it as VOLUME/PATH, such as Volume1/web.img")
	}
	return volume, path, nil
}

// Images lists the images of a volume, or of all volumes if the name is empty.
func (c *imageClient) Images(ctx context.Context, volume string) ([]Image, error) {
	return call[[]Image](ctx, &c.requestSender, http.MethodGet, "/v1/images?volume="+url.QueryEscape(volume), nil)
}

// CreateImage makes or clones an image.
func (c *imageClient) CreateImage(ctx context.Context, r CreateImage) (Image, error) {
	return call[Image](ctx, &c.requestSender, http.MethodPost, "/v1/images", r)
}

// Image returns the image VOLUME/PATH.
func (c *imageClient) Image(ctx context.Context, name string) (Image, error) {
	path, err := imagePath(name)
	if err != nil {
		return Image{}, err
	}
	return call[Image](ctx, &c.requestSender, http.MethodGet, path, nil)
}

// ImageSnapshots lists the snapshots of VOLUME/PATH, which may have been deleted. Unlike Snapshots,
// it does not measure their space, so it is fast.
func (c *imageClient) ImageSnapshots(ctx context.Context, name string) ([]ImageSnapshot, error) {
	path, err := imagePath(name)
	if err != nil {
		return nil, err
	}
	return call[[]ImageSnapshot](ctx, &c.requestSender, http.MethodGet, path+"/snapshots", nil)
}

// ChangeImage resizes or renames an image.
func (c *imageClient) ChangeImage(ctx context.Context, name string, r ChangeImage) (Image, error) {
	path, err := imagePath(name)
	if err != nil {
		return Image{}, err
	}
	return call[Image](ctx, &c.requestSender, http.MethodPatch, path, r)
}

// DeleteImage removes an image; force is needed when it holds data.
func (c *imageClient) DeleteImage(ctx context.Context, name string, force bool) error {
	path, err := imagePath(name)
	if err != nil {
		return err
	}
	return c.do(ctx, http.MethodDelete, path+fmt.Sprintf("?force=%t", force), nil, nil)
}

func imagePath(name string) (string, error) {
	volume, path, err := SplitImage(name)
	return "/v1/images/" + url.PathEscape(volume) + "/" + url.PathEscape(path), err
}
