package driver

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// An ID names the pool on which a volume was made, also after `lunarctl image move`. So each call asks where the
// image is. If it moves after the answer, lunard refuses the old name, and Kubernetes repeats the call.

// findForward returns the present name of a volume or a snapshot, and whether its move is still finishing.
func findForward(ctx context.Context, client *api.Client, id string) (name string, finishing bool, _ error) {
	image, _, _ := strings.Cut(id, "@")
	if wellFormed := checkVolumeID(image) == nil; !wellFormed { // the caller refuses it
		return id, false, nil
	}
	_, path, _ := strings.Cut(image, "/")
	all, err := client.Forwards(ctx, path)
	for _, f := range all {
		if f.Image == image || slices.Contains(f.Names, image) {
			return f.Image + strings.TrimPrefix(id, image), f.Finishing, nil
		}
	}
	return id, false, err
}

// checkNameVacant refuses an ID that leads to name, if another image has taken its place: the ID may mean either.
// It cannot mean one in a pool to which the token has no rights.
func checkNameVacant(ctx context.Context, client *api.Client, id, name string) error {
	if name == id {
		return nil
	}
	left, _, _ := strings.Cut(id, "@")
	switch _, err := client.Image(ctx, left); {
	case err == nil:
		return status.Errorf(codes.FailedPrecondition, "%[1]s has moved to Lunar volume %[2]s, and another image "+
			"has that name now: rename that image, or if the handle should refer to it: lunarctl image move "+
			"%[1]s --forget",
			left, poolOf(name))
	case isNotFound(err), api.CodeOf(err) == api.Forbidden:
		return nil
	default:
		return status.Errorf(codes.Unavailable, "%s has moved, but another image may have that name now: %v; if "+
			"Lunar volume %s is permanently lost, eject it", left, err, poolOf(id))
	}
}

// locateAttached returns the present name of a volume for a detach. lunard attaches no image under a name that
// one has left, so there is no doubt which is meant.
func locateAttached(ctx context.Context, client *api.Client, id string) (string, error) {
	name, _, err := findForward(ctx, client, id)
	return name, err
}

// locate returns the present name of a volume.
func locate(ctx context.Context, client *api.Client, id string) (string, error) {
	name, finishing, err := findForward(ctx, client, id)
	if err != nil {
		return "", err
	}
	if err = checkNameVacant(ctx, client, id, name); err != nil && finishing { // the move has yet to delete its source
		return "", stillMoving(id, name)
	}
	return name, err
}

func stillMoving(id, name string) error {
	return status.Errorf(codes.Unavailable, "%s is moving to Lunar volume %s: wait", id, poolOf(name))
}

// locateSettled is locate for a call that concerns snapshots, which arrive after their image.
func locateSettled(ctx context.Context, client *api.Client, id string) (string, error) {
	name, finishing, err := findForward(ctx, client, id)
	if finishing {
		return "", stillMoving(id, name)
	}
	if err != nil {
		return "", err
	}
	return name, checkNameVacant(ctx, client, id, name)
}

// firstPools returns, by its present name, the pool in the ID of each volume that has moved.
func (c *Controller) firstPools(ctx context.Context) (map[string]string, error) {
	client, err := c.currentClient()
	if err != nil {
		return nil, err
	}
	all, err := client.Forwards(ctx, "")
	pools := map[string]string{}
	for _, f := range all {
		if len(f.Names) > 0 {
			pools[f.Image] = poolOf(f.Names[0])
		}
	}
	return pools, err
}

// splitID returns the pool and the path in the ID of the named image. pools is from firstPools.
func (c *Controller) splitID(pools map[string]string, name string) (pool, path string) {
	pool, path, _ = strings.Cut(c.idOf(name), "/")
	return cmp.Or(pools[name], pool), path
}
