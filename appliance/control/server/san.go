package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/sanconnect"
)

func sanRoutes(b *sanconnect.Service) []Route {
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
