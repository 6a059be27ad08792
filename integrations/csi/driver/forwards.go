package driver

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// An ID names the pool on which a volume was made, also after `lunarctl image move`. So each call asks where the
// image is. If it moves after the answer, lunard refuses the old name, and Kubernetes repeats the call.

// listForwards returns the forwards of a path, or with "" all. A node that cannot move images has none.
func listForwards(ctx context.Context, client *api.Client, path string) ([]api.Forward, error) {
	_, has, err := featuresOf(ctx, client)
	if err != nil || !slices.Contains(has, api.FeatureImageMove) {
		return nil, err
	}
	return client.Forwards(ctx, path)
}

// findForward returns the present name of a volume or a snapshot, and whether its move is still finishing.
func findForward(ctx context.Context, client *api.Client, id string) (name string, finishing bool, _ error) {
	image, _, _ := strings.Cut(id, "@")
	if checkVolumeID(image) != nil {
		return id, false, nil
	}
	_, path, _ := strings.Cut(image, "/")
	all, err := listForwards(ctx, client, path)
	for _, f := range all {
		if f.Image == image || slices.Contains(f.Names, image) {
			return f.Image + strings.TrimPrefix(id, image), f.Finishing, nil
		}
	}
	return id, false, err
}

// locate returns the present name of a volume.
func locate(ctx context.Context, client *api.Client, id string) (string, error) {
	name, _, err := findForward(ctx, client, id)
	return name, err
}

// locateSettled is locate for a call that concerns snapshots, which arrive after their image.
func locateSettled(ctx context.Context, client *api.Client, id string) (string, error) {
	name, finishing, err := findForward(ctx, client, id)
	if finishing {
		return "", status.Errorf(codes.Unavailable, "%s is moving to Lunar volume %s: wait", id, poolOf(name))
	}
	return name, err
}

// firstPools returns, by its present name, the pool in the ID of each volume that has moved.
func (c *Controller) firstPools(ctx context.Context) (map[string]string, error) {
	client, err := c.currentClient()
	if err != nil {
		return nil, err
	}
	all, err := listForwards(ctx, client, "")
	pools := map[string]string{}
	for _, f := range all {
		if len(f.Names) > 0 {
			pools[f.Image] = poolOf(f.Names[0])
		}
	}
	return pools, err
}
