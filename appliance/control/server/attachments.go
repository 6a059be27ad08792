package server

import (
	"context"
	"slices"

	"lunar/appliance/api"
)

// Attachments opens images to single hosts.
type Attachments interface {
	Attachments(ctx context.Context, volume string) ([]api.Attachment, error)
	Attachment(ctx context.Context, volume, path string) (api.Attachment, error)
	AttachImage(ctx context.Context, volume, path string, r api.AttachImage) (api.Attachment, error)
	DetachImage(ctx context.Context, volume, path string, r api.DetachImage) error
}

func attachmentRoutes(b Attachments) []Route {
	if b == nil {
		return nil
	}
	initiator, ifIdle := queryValue("initiator"), queryBool("ifIdle")
	detach := newArgument(func(x *routeCall) (api.DetachImage, error) {
		r := api.DetachImage{Initiator: initiator.read(x), IfIdle: ifIdle.read(x)}
		return r, x.err
	}, slices.Concat(initiator.inputs, ifIdle.inputs)...)
	return []Route{
		value1("GET /v1/volumes/{volume}/attachments", b.Attachments, volumeArg).
			token(viewer).volumeToken(pathVolume, unfiltered),
		value2("GET /v1/images/{volume}/{path}/attachment", b.Attachment, volumeArg, pathArg).
			token(viewer).volumeToken(pathVolume, unfiltered),
		value3("POST /v1/images/{volume}/{path}/attachment", b.AttachImage, volumeArg, pathArg, body[api.AttachImage]()).
			token(operator).volumeToken(pathVolume, unfiltered),
		action3("DELETE /v1/images/{volume}/{path}/attachment", b.DetachImage, volumeArg, pathArg, detach).
			token(operator).volumeToken(pathVolume, unfiltered),
	}
}
