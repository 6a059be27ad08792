package api

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// CreateSnapshot requests a point-in-time copy of images of one volume.
type CreateSnapshot struct {
	Images []string `json:"images"`         // VOLUME/PATH each
	Name   string   `json:"name,omitempty"` // default: the time

	NoHooks bool `json:"no_hooks,omitempty"` // the images' hooks are not run
	Wait    bool `json:"wait,omitempty"`     // answer only when it is finished; needs the feature instant-snapshots
}

// SnapshotSet is a snapshot that was taken.
type SnapshotSet struct {
	Volume string   `json:"volume"`
	Name   string   `json:"name"`
	Images []string `json:"images"`  // VOLUME/PATH each
	HoldNS int64    `json:"hold_ns"` // how long the images' I/O was paused

	Unfinished bool `json:"unfinished,omitempty"` // it exists, and is finished in the background

	Hooks    int      `json:"hooks,omitempty"`    // number of hooks that ran
	Warnings []string `json:"warnings,omitempty"` // from the hooks after the snapshot
}

// Snapshot is one image of a snapshot.
type Snapshot struct {
	Volume    string    `json:"volume"`
	Path      string    `json:"path"`
	Name      string    `json:"name"`
	Size      int64     `json:"size"`      // bytes that a guest saw
	Exclusive int64     `json:"exclusive"` // bytes that it alone occupies; 0 while it is unfinished
	Taken     time.Time `json:"taken"`
	HoldNS    int64     `json:"hold_ns"`

	Unfinished bool   `json:"unfinished,omitempty"` // it does not share all of the image's blocks yet
	Stalled    string `json:"stalled,omitempty"`    // why it cannot be finished for now

	CopyBeforeWrite bool   `json:"copy_before_write,omitempty"` // its format; otherwise reflink
	Damaged         string `json:"damaged,omitempty"`           // why it is damaged, or Unverified
	Unreadable      bool   `json:"unreadable,omitempty"`        // a read error, which may be temporary, hides its state

	// Unverified means that nothing proves it intact or damaged. It never expires, and can be cloned and exported on
	// request. Damaged has the reason, so that older programs do not take it for good.
	Unverified bool `json:"unverified,omitempty"`

	// Unmeasured means that Exclusive is not known, and is Size as an upper bound.
	Unmeasured bool `json:"unmeasured,omitempty"`
	// LastExclusive is the figure of an unmeasured snapshot at LastMeasured, if that is set. It may have grown since.
	LastExclusive int64     `json:"last_exclusive,omitempty"`
	LastMeasured  time.Time `json:"last_measured,omitzero"`

	// ImageNow is the VOLUME/PATH of an image that was renamed or moved, and has left a backup's snapshot behind.
	// Only the list of all volumes has it, and not for a token that is limited to some.
	ImageNow string `json:"image_now,omitempty"`
}

// FullName returns VOLUME/PATH@NAME.
func (s *Snapshot) FullName() string { return s.Volume + "/" + s.Path + "@" + s.Name }

// RevertImage restores an image from a snapshot. Force discards what was written since.
type RevertImage struct {
	Path  string `json:"path"`
	Force bool   `json:"force,omitempty"`
}

// SnapshotDiff lists the ranges in which two snapshots of an image differ.
type SnapshotDiff struct {
	Image   string      `json:"image"` // VOLUME/PATH
	From    string      `json:"from"`
	To      string      `json:"to"`
	Bytes   int64       `json:"bytes"` // total length of Changed
	Changed []ByteRange `json:"changed"`
}

// ByteRange is a range of an image, in bytes.
type ByteRange struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// SplitSnapshot cuts VOLUME/PATH@NAME, or VOLUME@NAME for all of a snapshot, at its last @.
func SplitSnapshot(name string) (volume, path, snapshot string, err error) {
	source, snapshot, _ := strings.CutLast(name, "@")
	volume, path, _ = strings.Cut(source, "/")
	if volume == "" || snapshot == "" || strings.HasSuffix(source, "/") {
		return "", "", "", Errorf(Invalid, "%q does not name a snapshot", name).
			WithHint("write it as VOLUME/PATH@SNAPSHOT, such as Volume1/web.img@monday")
	}
	return volume, path, snapshot, nil
}

// Snapshots lists the snapshots of a volume, or of all volumes if the name is empty.
func (c *snapshotClient) Snapshots(ctx context.Context, volume string) ([]Snapshot, error) {
	return call[[]Snapshot](ctx, &c.requestSender, http.MethodGet, "/v1/snapshots?volume="+url.QueryEscape(volume), nil)
}

// ExactSnapshots is Snapshots that waits until all extents of the snapshots are read. Only an unreadable image is
// unmeasured.
func (c *snapshotClient) ExactSnapshots(ctx context.Context, volume string) ([]Snapshot, error) {
	path := "/v1/snapshots?exact=true&volume=" + url.QueryEscape(volume)
	return call[[]Snapshot](ctx, &c.requestSender, http.MethodGet, path, nil)
}

// SnapshotEntries is Snapshots for callers that do not need Exclusive. Nothing is measured for it.
func (c *snapshotClient) SnapshotEntries(ctx context.Context, volume string) ([]Snapshot, error) {
	path := "/v1/snapshots?brief=true&volume=" + url.QueryEscape(volume)
	return call[[]Snapshot](ctx, &c.requestSender, http.MethodGet, path, nil)
}

// CreateSnapshot takes a snapshot.
func (c *snapshotClient) CreateSnapshot(ctx context.Context, r CreateSnapshot) (SnapshotSet, error) {
	return call[SnapshotSet](ctx, &c.requestSender, http.MethodPost, "/v1/snapshots", r)
}

// DeleteSnapshot removes VOLUME/PATH@NAME, or all of a snapshot by VOLUME@NAME; force is needed
// when it has data that nothing else has.
func (c *snapshotClient) DeleteSnapshot(ctx context.Context, name string, force bool) error {
	volume, path, snapshot, err := SplitSnapshot(name)
	if err != nil {
		return err
	}
	q := url.Values{"path": {path}}
	if force {
		q.Set("force", "true")
	}
	return c.do(ctx, http.MethodDelete, snapshotPath(volume, snapshot)+"?"+q.Encode(), nil, nil)
}

// Revert restores an image from the snapshot VOLUME/PATH@NAME.
func (c *snapshotClient) Revert(ctx context.Context, name string, force bool) (Image, error) {
	volume, path, snapshot, err := SplitSnapshot(name)
	if err != nil {
		return Image{}, err
	}
	return call[Image](ctx, &c.requestSender, http.MethodPost, snapshotPath(volume, snapshot)+"/revert", RevertImage{Path: path, Force: force})
}

// Diff compares two snapshots of one image, VOLUME/PATH@A and VOLUME/PATH@B.
func (c *snapshotClient) Diff(ctx context.Context, from, to string) (SnapshotDiff, error) {
	volume, path, a, err := SplitSnapshot(from)
	if err != nil {
		return SnapshotDiff{}, err
	}
	other, same, b, err := SplitSnapshot(to)
	if err != nil {
		return SnapshotDiff{}, err
	}
	if other != volume || same != path || path == "" {
		return SnapshotDiff{}, Errorf(Invalid, "%s and %s are not two snapshots of one image", from, to).
			WithHint("specify the same image twice: VOLUME/PATH@A VOLUME/PATH@B")
	}
	q := url.Values{"path": {path}, "from": {a}, "to": {b}}
	return call[SnapshotDiff](ctx, &c.requestSender, http.MethodGet, "/v1/snapshots/"+url.PathEscape(volume)+"/diff?"+q.Encode(), nil)
}

func snapshotPath(volume, snapshot string) string {
	return "/v1/snapshots/" + url.PathEscape(volume) + "/" + url.PathEscape(snapshot)
}
