package server

import (
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/node/export"
)

func attachmentRoutes(b *export.Service) []Route {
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
