package server

import (
	"context"

	"lunar/appliance/api"
)

// SANConnections connects nodes to their arrays. With all, a call applies to every storage node.
type SANConnections interface {
	SAN(ctx context.Context, node string) (api.SAN, error)
	ConnectSAN(ctx context.Context, node, name string, all bool, r api.ConnectSAN) (api.SANChange, error)
	DisconnectSAN(ctx context.Context, node, name string, all bool) error
	RescanSAN(ctx context.Context, node string, all bool) (api.SANChange, error)
}

func sanRoutes(b SANConnections) []Route {
	if b == nil {
		return nil
	}
	all := queryBool("all")
	return []Route{
		value1("GET /v1/nodes/{node}/san", b.SAN, nodeArg).token(viewer).console(api.WebReadOnly),
		value4("PUT /v1/nodes/{node}/san/connections/{name}", b.ConnectSAN,
			nodeArg, nameArg, all, body[api.ConnectSAN]()).
			socketOnly().console(api.WebAdmin),
		action3("DELETE /v1/nodes/{node}/san/connections/{name}", b.DisconnectSAN, nodeArg, nameArg, all).
			socketOnly().console(api.WebAdmin),
		value2("POST /v1/nodes/{node}/san/rescan", b.RescanSAN, nodeArg, all).token(admin).console(api.WebAdmin),
	}
}
