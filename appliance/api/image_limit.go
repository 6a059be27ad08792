package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// The range of an IOLimit. Below the minima, a host's commands would wait so long that it times out.
const (
	MinLimitIOPS      = 10
	MaxLimitIOPS      = 10_000_000
	MinLimitBandwidth = 1 << 20 // bytes per second
	MaxLimitBandwidth = 1 << 40
	MaxLimitBurst     = 5 * time.Minute
)

// IOLimit bounds the reads and writes of one image, on all nodes together. A rate of 0 is not limited.
type IOLimit struct {
	IOPS      int64 `json:"iops,omitempty"`      // commands per second
	Bandwidth int64 `json:"bandwidth,omitempty"` // bytes per second
	BurstNS   int64 `json:"burst_ns,omitempty"`  // for how long the image saves up what it does not use
}

// Check refuses a limit that is out of range. It accepts the zero value.
func (l IOLimit) Check() error {
	switch {
	case l.IOPS != 0 && (l.IOPS < MinLimitIOPS || l.IOPS > MaxLimitIOPS):
		return Errorf(Invalid, "a limit must be from %d to %d IOPS, not %d", MinLimitIOPS, MaxLimitIOPS, l.IOPS)
	case l.BurstNS < 0 || l.BurstNS > int64(MaxLimitBurst):
		return Errorf(Invalid, "a burst must be from 0s to %v, not %v", MaxLimitBurst, time.Duration(l.BurstNS))
	case l.BurstNS != 0 && l.IOPS == 0 && l.Bandwidth == 0:
		return Errorf(Invalid, "a burst requires an IOPS or bandwidth limit")
	}
	return CheckBandwidth(l.Bandwidth)
}

// CheckBandwidth refuses bytes per second that are out of range, for an image or a task. 0 is no limit.
func CheckBandwidth(n int64) error {
	if n == 0 || n >= MinLimitBandwidth && n <= MaxLimitBandwidth {
		return nil
	}
	return Errorf(Invalid, "a limit must be from %s/s to %s/s, not %d bytes per second",
		FormatSize(MinLimitBandwidth), FormatSize(MaxLimitBandwidth), n)
}

// Text returns the limit in words, such as "500 IOPS, 100MiB/s, burst 10s".
func (l IOLimit) Text() string {
	var parts []string
	if l.IOPS != 0 {
		parts = append(parts, fmt.Sprint(l.IOPS, " IOPS"))
	}
	if l.Bandwidth != 0 {
		parts = append(parts, FormatSize(l.Bandwidth)+"/s")
	}
	if l.BurstNS != 0 {
		parts = append(parts, fmt.Sprint("burst ", time.Duration(l.BurstNS)))
	}
	if parts == nil {
		return "no limit"
	}
	return strings.Join(parts, ", ")
}

// SetImageLimit replaces the limit of an image or a folder. It has a rate, or else Exempt.
type SetImageLimit struct {
	IOLimit
	Exempt bool `json:"exempt,omitempty"` // the limits of the folders above do not apply
}

// ImageLimit is the limit that is in effect for an image, or for each image in a folder.
type ImageLimit struct {
	Volume string `json:"volume"`
	Path   string `json:"path"` // a folder's ends in a slash; empty: the whole volume
	IOLimit
	Exempt bool   `json:"exempt,omitempty"`
	From   string `json:"from,omitempty"` // VOLUME/FOLDER/ or VOLUME/ if it is inherited from there

	Warnings []string `json:"warnings,omitempty"` // in the answer about one path: a node does not enforce it
}

// Name returns VOLUME/PATH.
func (l *ImageLimit) Name() string { return l.Volume + "/" + l.Path }

// Summary returns the limit in words, with the folder that it is inherited from.
func (l *ImageLimit) Summary() string {
	switch {
	case l.From != "":
		return l.Text() + ", from " + l.From
	case l.Exempt:
		return "no limit, exempt"
	}
	return l.Text()
}

// ImageLimits lists the limits that are set on a volume, or on all volumes if the name is empty.
func (c *imageClient) ImageLimits(ctx context.Context, volume string) ([]ImageLimit, error) {
	return call[[]ImageLimit](ctx, &c.requestSender, http.MethodGet, "/v1/limits?volume="+url.QueryEscape(volume), nil)
}

// ImageLimit returns the limit in effect for VOLUME/PATH, VOLUME/FOLDER/ or VOLUME.
func (c *imageClient) ImageLimit(ctx context.Context, name string) (ImageLimit, error) {
	return c.callLimit(ctx, http.MethodGet, name, nil)
}

// SetImageLimit sets the limit of VOLUME/PATH, or of each image in VOLUME/FOLDER/ or VOLUME.
func (c *imageClient) SetImageLimit(ctx context.Context, name string, r SetImageLimit) (ImageLimit, error) {
	return c.callLimit(ctx, http.MethodPut, name, r)
}

// ClearImageLimit undoes SetImageLimit, and returns what is in effect then.
func (c *imageClient) ClearImageLimit(ctx context.Context, name string) (ImageLimit, error) {
	return c.callLimit(ctx, http.MethodDelete, name, nil)
}

func (c *imageClient) callLimit(ctx context.Context, method, name string, body any) (ImageLimit, error) {
	volume, path, _ := strings.Cut(name, "/")
	if volume == "" {
		return ImageLimit{}, Errorf(Invalid, "%q does not name a volume", name).
			WithHint("write it as VOLUME/PATH, VOLUME/FOLDER/ or VOLUME")
	}
	at := "/v1/limits/" + url.PathEscape(volume) + "?path=" + url.QueryEscape(path)
	return call[ImageLimit](ctx, &c.requestSender, method, at, body)
}
