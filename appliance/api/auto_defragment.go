package api

import (
	"context"
	"fmt"
	"net/http"
)

// DefaultDefragmentBandwidth is the default of AutoDefragment.Bandwidth.
const DefaultDefragmentBandwidth = 16 << 20

// AutoDefragment says whether a volume's images are defragmented in the background, and how fast.
type AutoDefragment struct {
	On        bool  `json:"on"`
	Bandwidth int64 `json:"bandwidth,omitempty"` // bytes per second; in a request, 0 means the default
}

// Text returns the setting in words, such as "on, at most 16MiB/s".
func (a AutoDefragment) Text() string {
	if !a.On {
		return "off"
	}
	return fmt.Sprintf("on, at most %s/s", FormatSize(a.Bandwidth))
}

// DefragmentStatus says what background defragmentation is doing on a volume's coordinator.
type DefragmentStatus struct {
	Image   string `json:"image,omitempty"`   // VOLUME/PATH of the image that is being examined or rewritten
	Done    int64  `json:"done,omitempty"`    // bytes of that image
	Total   int64  `json:"total,omitempty"`   // bytes
	Waiting string `json:"waiting,omitempty"` // why nothing runs
}

// SetAutoDefragment turns a volume's background defragmentation on or off, and sets its bandwidth.
func (c *volumeClient) SetAutoDefragment(ctx context.Context, name string, r AutoDefragment) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPut, volumePath(name)+"/auto-defragment", r)
}
