package driver

import (
	"context"

	"lunar/appliance/api"
)

// requireFeature refuses by name unless the node that the client calls has the feature. It asks each
// time, since nodes are upgraded and the client changes between them.
func requireFeature(ctx context.Context, client *api.Client, feature string) error {
	v, err := client.Version(ctx)
	if err != nil {
		return err
	}
	if len(v.Features) == 0 {
		v.Features = api.ImpliedFeatures()
	}
	return api.RequireFeature(v.Node, v.Features, feature)
}
