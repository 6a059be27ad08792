package server

import (
	"context"

	"lunar/appliance/api"
)

// HostAccess defines hosts and host groups, and gives them disks.
type HostAccess interface {
	CreateHost(ctx context.Context, r api.CreateHost) error
	ChangeHost(ctx context.Context, name string, r api.ChangeMembers) error
	DeleteHost(ctx context.Context, name string) error
	SetHostCHAP(ctx context.Context, name string, r api.SetCHAP) error
	MapToHost(ctx context.Context, name string, r api.Map) (api.HostDisk, error)

	CreateHostGroup(ctx context.Context, r api.CreateHostGroup) error
	ChangeHostGroup(ctx context.Context, name string, r api.ChangeMembers) error
	DeleteHostGroup(ctx context.Context, name string) error
	SetHostGroupCHAP(ctx context.Context, name string, r api.SetCHAP) error
	MapToHostGroup(ctx context.Context, name string, r api.Map) (api.HostDisk, error)
}

// hostRoutes admits no token that is limited to volumes, because a group can have disks of any volume.
func hostRoutes(b HostAccess) []Route {
	if b == nil {
		return nil
	}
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
