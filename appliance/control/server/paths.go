package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/hostpaths"
	"lunar/appliance/service/sanpaths"
)

func pathRoutes(hosts *hostpaths.Service, san *sanpaths.Monitor) []Route {
	return []Route{
		value0("GET /v1/hosts", hosts.Hosts).token(viewer).console(api.WebReadOnly),
		value2("GET /v1/connection-guides", hosts.ConnectionGuides, queryValue("target"), queryValue("portals")).
			token(viewer).console(api.WebReadOnly),
		value1("POST /v1/targets/{target}/restrict", hosts.RestrictTarget, targetArg).
			token(operator).console(api.WebAdmin),
		action1("DELETE /v1/hosts/{name}/lost-paths", hosts.ForgetHostPaths, nameArg).token(admin).console(api.WebAdmin),
		action1("DELETE /v1/nodes/{node}/lost-paths", san.ForgetSANPaths, nodeArg).token(admin).console(api.WebAdmin),
	}
}
