package api

import (
	"context"
	"net/http"
)

// Hook quiesces the application that uses an image during a snapshot, by commands on a node or by a
// guest agent.
type Hook struct {
	Image   string `json:"image"`            // VOLUME/PATH
	Node    string `json:"node,omitempty"`   // where it runs; default: the local node
	Before  string `json:"before,omitempty"` // command lines for /bin/sh
	After   string `json:"after,omitempty"`
	Agent   string `json:"agent,omitempty"` // or else: unix socket of a QEMU guest agent
	LimitNS int64  `json:"limit_ns,omitempty"`
}

// Hook returns an image's hook, or a NotFound error if it has none.
func (c *imageClient) Hook(ctx context.Context, image string) (Hook, error) {
	p, err := hookPath(image)
	if err != nil {
		return Hook{}, err
	}
	return call[Hook](ctx, &c.requestSender, http.MethodGet, p, nil)
}

// SetHook sets or replaces an image's hook.
func (c *imageClient) SetHook(ctx context.Context, h Hook) (Hook, error) {
	p, err := hookPath(h.Image)
	if err != nil {
		return Hook{}, err
	}
	return call[Hook](ctx, &c.requestSender, http.MethodPut, p, h)
}

// ClearHook removes an image's hook.
func (c *imageClient) ClearHook(ctx context.Context, image string) error {
	p, err := hookPath(image)
	if err != nil {
		return err
	}
	return c.do(ctx, http.MethodDelete, p, nil, nil)
}

// HookTest is the result of running a hook without a snapshot.
type HookTest struct {
	Image string     `json:"image"`
	Node  string     `json:"node"` // where the hook ran
	Steps []HookStep `json:"steps"`
}

// HookStep is the result of one command of a hook, or of a guest agent's freeze or thaw.
type HookStep struct {
	Phase       string `json:"phase"`                 // before or after
	ExitStatus  *int   `json:"exitStatus,omitempty"`  // absent unless a command has exited by itself
	Output      string `json:"output,omitempty"`      // the end of the command's output
	FileSystems int    `json:"fileSystems,omitempty"` // that the guest agent has frozen or thawed
	Failure     string `json:"failure,omitempty"`     // empty if the step has succeeded
}

// TestHook runs both steps of an image's hook, and takes no snapshot. A failed step is not an error.
func (c *imageClient) TestHook(ctx context.Context, image string) (HookTest, error) {
	p, err := hookPath(image)
	if err != nil {
		return HookTest{}, err
	}
	return call[HookTest](ctx, &c.requestSender, http.MethodPost, p+"/test", nil)
}

func hookPath(image string) (string, error) {
	p, err := imagePath(image)
	return p + "/hook", err
}
