package driver

import (
	"context"

	"lunar/appliance/api"
)

// requireFeature refuses by name unless the node that the client calls has the feature. It asks each
// time, since nodes are upgraded and the client changes between them.
func requireFeature(ctx context.Context, client *api.Client, feature string) error {
	node, has, err := featuresOf(ctx, client)
	if err != nil {
		return err
	}
	return api.RequireFeature(node, has, feature)
}

func featuresOf(ctx context.Context, client *api.Client) (node string, has []string, err error) {
	v, err := client.Version(ctx)
	if len(v.Features) == 0 {
		v.Features = api.ImpliedFeatures()
	}
	return v.Node, v.Features, err
}
