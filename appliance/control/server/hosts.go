package server

import (
	"lunar/appliance/api"
	"lunar/appliance/node/export"
)

// hostRoutes admits no token that is limited to volumes, because a group can have disks of any volume.
func hostRoutes(b export.HostService) []Route {
	members := body[api.ChangeMembers]()
	chap := body[api.SetCHAP]()
	disk := body[api.Map]()
	return []Route{
		action1("POST /v1/hosts", b.CreateHost, body[api.CreateHost]()).token(operator).console(api.WebAdmin),
		action2("PATCH /v1/hosts/{name}", b.ChangeHost, nameArg, members).token(operator).console(api.WebAdmin),
		action1("DELETE /v1/hosts/{name}", b.DeleteHost, nameArg).token(operator).console(api.WebAdmin),
		action2("PUT /v1/hosts/{name}/chap", b.SetHostCHAP, nameArg, chap).socketOnly().console(api.WebAdmin),
		value2("POST /v1/hosts/{name}/disks", b.MapToHost, nameArg, disk).token(operator).console(api.WebAdmin),

		action1("POST /v1/host-groups", b.CreateHostGroup, body[api.CreateHostGroup]()).
			token(operator).console(api.WebAdmin),
		action2("PATCH /v1/host-groups/{name}", b.ChangeHostGroup, nameArg, members).
			token(operator).console(api.WebAdmin),
		action1("DELETE /v1/host-groups/{name}", b.DeleteHostGroup, nameArg).token(operator).console(api.WebAdmin),
		action2("PUT /v1/host-groups/{name}/chap", b.SetHostGroupCHAP, nameArg, chap).
			socketOnly().console(api.WebAdmin),
		value2("POST /v1/host-groups/{name}/disks", b.MapToHostGroup, nameArg, disk).
			token(operator).console(api.WebAdmin),
	}
}
