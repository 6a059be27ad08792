package server

import (
	"context"

	"lunar/appliance/api"
)

// Hosts lists the hosts with their paths.
type Hosts interface {
	Hosts(ctx context.Context) (api.Hosts, error)
	RestrictTarget(ctx context.Context, name string) (api.Target, error)
	ForgetHostPaths(ctx context.Context, name string) error
	ConnectionGuides(ctx context.Context, target, portals string) ([]api.ConnectionGuide, error)
}

// SANPaths resets the number of SAN paths that a node expects.
type SANPaths interface {
	ForgetSANPaths(ctx context.Context, node string) error
}

func pathRoutes(hosts Hosts, san SANPaths) []Route {
	if hosts == nil || san == nil {
		return nil
	}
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
