package api

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Transfer requests temporary NBD access to an image, to import or export its content.
type Transfer struct {
	Image  string `json:"image"`            // VOLUME/PATH
	Export bool   `json:"export,omitempty"` // read a point-in-time copy; false: fill a new image

	Unverified bool `json:"unverified,omitempty"` // an export may read an unverified snapshot

	// The remaining fields apply to imports.
	Size  int64 `json:"size,omitempty"`  // bytes that a guest sees
	Data  int64 `json:"data,omitempty"`  // estimate of the bytes that will be written
	Thick bool  `json:"thick,omitempty"` // allocate everything first
	Force bool  `json:"force,omitempty"` // replace an existing image
}

// TransferPoint is the NBD endpoint of a transfer.
type TransferPoint struct {
	ID     string    `json:"id"`
	Socket string    `json:"socket"` // a unix socket on the node, owned by lunard's user
	Name   string    `json:"name"`   // of the NBD export
	Size   int64     `json:"size"`   // bytes
	Taken  time.Time `json:"taken"`  // an export shows the image as it was then
}

// abortTimeout bounds the wait for the cleanup of an aborted transfer.
const abortTimeout = 30 * time.Second

// Transfer opens an image and calls use to copy its content. An imported image appears under its
// name only if use succeeds. If use fails or the caller dies, the node removes it.
func (c *imageClient) Transfer(ctx context.Context, r Transfer, use func(context.Context, TransferPoint) error) (out Image, err error) {
	held, release := context.WithCancel(context.WithoutCancel(ctx)) // the transfer ends with it
	defer release()
	stop := context.AfterFunc(ctx, release) // until it is open; later, DELETE waits for the cleanup
	err = c.exchange(held, http.MethodPost, "/v1/transfers", r, func(body io.Reader) error {
		var p TransferPoint
		if err := json.NewDecoder(body).Decode(&p); err != nil {
			return c.unreachable(ctx, err)
		}
		if stop() {
			err = c.withLocalSocket(ctx, p, use)
		} else {
			err = ctx.Err()
		}
		if err != nil {
			limited, cancel := context.WithTimeout(held, abortTimeout)
			defer cancel()
			return abortError(err, c.do(limited, http.MethodDelete, transferPath(p.ID), nil, nil))
		}
		out, err = call[Image](held, &c.requestSender, http.MethodPost, transferPath(p.ID)+"/finish", nil)
		return err
	})
	if errors.Is(err, context.Canceled) && ctx.Err() != nil {
		return out, ctx.Err()
	}
	return out, err
}

// abortError returns the cause of an aborted transfer, joined with the error of a failed cleanup.
func abortError(cause, cleanup error) error {
	if cleanup == nil || CodeOf(cleanup) == NotFound || CodeOf(cleanup) == Unreachable {
		return cause
	}
	return Errorf(Failed, "%v; %v", cause, cleanup)
}

func transferPath(id string) string { return "/v1/transfers/" + url.PathEscape(id) }
