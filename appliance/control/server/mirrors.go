package server

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/service/volumeops"
)

// NodeDisks lists the disks of any node, from which a mirror's copies are chosen.
type NodeDisks interface {
	NodeDisks(ctx context.Context, node string) ([]api.Disk, error)
}

func mirrorRoutes(b *volumeops.Service, disks NodeDisks) []Route {
	return []Route{
		value1("GET /v1/nodes/{node}/disks", disks.NodeDisks, nodeArg).token(admin).console(api.WebAdmin),
		value2("POST /v1/volumes/{volume}/mirror/copies", b.AddMirrorCopy, volumeArg, body[api.AddMirrorCopy]()).
			token(admin).tokenOptions(copyByWWID).console(api.WebAdmin),
		value2("DELETE /v1/volumes/{volume}/mirror/copies/{node}", b.RemoveMirrorCopy, volumeArg, nodeArg).
			token(admin).console(api.WebAdmin),
		value2("POST /v1/volumes/{volume}/mirror/replacement", b.ReplaceMirrorDisk, volumeArg, body[api.AddMirrorCopy]()).
			token(admin).tokenOptions(copyByWWID).console(api.WebAdmin),
		value1("DELETE /v1/volumes/{volume}/mirror/replacement", b.CancelMirrorReplacement, volumeArg).
			token(admin).console(api.WebAdmin),
		value2("POST /v1/volumes/{volume}/mirror/use", b.UseMirrorCopy, volumeArg, body[api.UseMirrorCopy]()).
			token(admin).console(api.WebAdmin),
		value1("POST /v1/volumes/{volume}/mirror/verify", b.VerifyMirror, volumeArg).token(admin).console(api.WebAdmin),
		value2("PUT /v1/volumes/{volume}/mirror/limit", b.SetResyncLimit, volumeArg, body[api.SetResyncLimit]()).
			token(admin).console(api.WebAdmin),
	}
}
