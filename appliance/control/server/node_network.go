package server

import (
	"context"

	"lunar/appliance/api"
)

// NodeNetworks shows and changes the network settings of each node.
type NodeNetworks interface {
	NodeNetwork(ctx context.Context, node string) (api.NodeNetwork, error)
	ChangeNodeNetwork(ctx context.Context, node string, r api.ChangeNodeNetwork) (api.NodeNetwork, error)
	ConfirmNodeNetwork(ctx context.Context, node, id string) error
	RollBackNodeNetwork(ctx context.Context, node, id string) error
}

func nodeNetworkRoutes(b NodeNetworks) []Route {
	return []Route{
		value1("GET /v1/nodes/{node}/network", b.NodeNetwork, nodeArg).token(viewer).console(api.WebReadOnly),
		value2("PUT /v1/nodes/{node}/network", b.ChangeNodeNetwork, nodeArg, body[api.ChangeNodeNetwork]()).
			token(admin).tokenOptions(withBody(changedNetworkOptions)).console(api.WebAdmin),
		action2("PUT /v1/nodes/{node}/network/changes/{id}", b.ConfirmNodeNetwork, nodeArg, pathValue("id")).
			token(admin).console(api.WebAdmin),
		action2("DELETE /v1/nodes/{node}/network/changes/{id}", b.RollBackNodeNetwork, nodeArg, pathValue("id")).
			token(admin).console(api.WebAdmin),
	}
}
