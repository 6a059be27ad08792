package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
)

// VolumeLine is one report of FollowVolume: a volume's state on one node.
type VolumeLine struct {
	Volume      string `json:"volume"`
	Node        string `json:"node"` // the responding node
	State       State  `json:"state"`
	Reason      string `json:"reason,omitempty"`
	Coordinator string `json:"coordinator,omitempty"` // node; empty: none is known
	Epoch       uint64 `json:"epoch,omitempty"`
	End         string `json:"end,omitempty"` // last report: why it is offline or gone
}

// String describes the state for people.
func (l *VolumeLine) String() string {
	if l.End != "" {
		return fmt.Sprintf("%s is offline on %s: %s", l.Volume, l.Node, l.End)
	}
	text := string(l.State)
	if l.Reason != "" {
		text += " (" + l.Reason + ")"
	}
	switch l.Coordinator {
	case "":
		return text + "; no coordinator"
	case l.Node:
		return fmt.Sprintf("%s; coordinated here, on %s, epoch %d", text, l.Node, l.Epoch)
	}
	return fmt.Sprintf("%s; coordinated by %s, epoch %d", text, l.Coordinator, l.Epoch)
}

// OnlineVolume brings a volume online on the node, and waits until the node follows a coordinator.
func (c *volumeClient) OnlineVolume(ctx context.Context, name string) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPost, volumePath(name)+"/online", nil)
}

// OfflineVolume takes a volume offline on the node until OnlineVolume: the node hands it over and
// closes its device. It needs force while initiators are logged in to the volume's LUNs there.
func (c *volumeClient) OfflineVolume(ctx context.Context, name string, force bool) error {
	return c.do(ctx, http.MethodPost, volumePath(name)+fmt.Sprintf("/offline?force=%t", force), nil, nil)
}

var errLastLine = errors.New("the last line came")

// FollowVolume calls fn with the volume's state on the node, now and at each change. It returns
// after a report with End, or when ctx ends. If the node stops first, the error is Unreachable.
func (c *volumeClient) FollowVolume(ctx context.Context, name string, fn func(VolumeLine) error) error {
	err := c.stream(ctx, volumePath(name)+"/follow", func(line []byte) error {
		var l VolumeLine
		if err := json.Unmarshal(line, &l); err != nil {
			return Errorf(Failed, "the node's answer cannot be read: %v", err)
		}
		if err := fn(l); err != nil {
			return err
		}
		if l.End != "" {
			return errLastLine
		}
		return nil
	})
	switch {
	case errors.Is(err, errLastLine):
		return nil
	case err != nil:
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return Errorf(Unreachable, "the node at %s has stopped", c.socket)
}
