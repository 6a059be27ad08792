package images

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// StandbyReplicas returns the replicas on a volume whose images this site does not serve. Those images have no files
// here, but are not deleted.
func (svc *Service) StandbyReplicas(ctx context.Context, volume string) ([]records.Replica, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return nil, err
	}
	all, err := svc.deps.Replicas.List(ctx)
	return slices.DeleteFunc(all, func(r records.Replica) bool {
		role := api.ReplicaRole(r.Role)
		return r.VolumeID != v.ID || r.Deleting || role == api.ReplicaPrimary || role == api.ReplicaStale
	}), operation.APIError(err)
}

// CheckNotAtStandby refuses to recreate images under names that a replica needs for the next failover to this site.
// A restored image would also have the identity of a disk that the other site serves.
func (svc *Service) CheckNotAtStandby(ctx context.Context, volume string, paths ...string) error {
	replicas, err := svc.StandbyReplicas(ctx, volume)
	if err != nil {
		return err
	}
	for i := range replicas {
		r := &replicas[i]
		if at := slices.IndexFunc(paths, r.Covers); at >= 0 {
			return api.Errorf(api.Refused, "%s/%s belongs to replica %s, of which this site is not the primary",
				volume, paths[at], r.Name).
				WithHint("restore the image under another name, or at site %s; to serve the replica's images here: "+
					"lunarctl replica failover %s", r.Site, r.Name)
		}
	}
	return nil
}

// PlaceCheck refuses a path within a standby replica at which an image would block a failover to this site.
type PlaceCheck func(ctx context.Context, r *records.Replica, path string) error

// CheckBlocksNoFailover refuses a path for a new or renamed image that would block a failover to this site.
func (svc *Service) CheckBlocksNoFailover(ctx context.Context, volume, path string) error {
	replicas, err := svc.StandbyReplicas(ctx, volume)
	if err != nil {
		return err
	}
	for i := range replicas {
		if r := &replicas[i]; r.Covers(path) {
			return svc.deps.CheckPlace(ctx, r, path)
		}
	}
	return nil
}
