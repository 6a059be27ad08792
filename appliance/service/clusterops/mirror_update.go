package clusterops

import (
	"context"

	"lunar/appliance/node/operation"
)

// OutagesBesidesMirrors returns api.NodeDetail.Outages without the mirrored volumes.
//
// Until 0.10: the update from release 0.8 has to reboot the last current copy of each mirror.
func (svc *Service) OutagesBesidesMirrors(ctx context.Context, name string) ([]string, error) {
	all, err := svc.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	r, err := svc.readRedundancy(ctx, all, svc.deps.Membership.LastView(ctx))
	if err != nil {
		return nil, operation.APIError(err)
	}
	clear(r.copies)
	return r.outagesWithout(name), nil
}
