package export

import (
	"context"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// errWitness refuses a change of targets on a node that never follows them.
var errWitness = api.Errorf(api.Refused, "this node is a witness, and has no targets").WithHint("use another node")

// currentTarget returns a target with the changes that other nodes have made to it, which this node's
// watch may not have brought yet. It drops the stale LUNs of other targets too, whose images this one
// may have taken over. The caller holds the change lock.
func (svc *Service) currentTarget(ctx context.Context, name string) (*exportedTarget, error) {
	if svc.deps.Witness {
		return nil, errWitness
	}
	stored, err := svc.deps.DB.SharedTargets(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	// A caller that goes away must not leave a LUN unavailable, and nor must slow removals.
	ctx = context.WithoutCancel(ctx)
	removing, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	if err := svc.deps.Exports.RemoveStale(removing, stored); err != nil {
		return nil, operation.APIError(err)
	}
	ctx, cancel = context.WithTimeout(ctx, syncLimit)
	defer cancel()
	var named []*records.Target
	if i, found := searchTarget(stored, strings.ToLower(name)); found {
		named = stored[i : i+1]
	}
	if err := svc.deps.Exports.Apply(ctx, named); err != nil {
		return nil, operation.APIError(err)
	}
	return svc.deps.Exports.target(name)
}
