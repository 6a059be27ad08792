package replica

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/replica/points"
	"lunar/datapath/protocol"
)

// uncoveredProblems names the mapped images that no replica covers, although their volume or target is replicated.
func (svc *Service) uncoveredProblems(ctx context.Context) ([]api.Problem, error) {
	primaries := map[string][]records.Replica{} // by volume ID
	if known := svc.runner.known.Load(); known != nil {
		for _, r := range *known {
			if r.Role != string(api.ReplicaStandby) && !r.Deleting {
				primaries[r.VolumeID] = append(primaries[r.VolumeID], r)
			}
		}
	}
	if len(primaries) == 0 {
		return nil, nil
	}
	covered := func(l records.LUN) bool {
		return slices.ContainsFunc(primaries[l.VolumeID], func(r records.Replica) bool { return covers(&r, l.Path) })
	}
	targets, err := svc.deps.Targets(ctx)
	var names []string
	for i := range targets {
		replicated := slices.ContainsFunc(targets[i].LUNs, covered)
		for _, l := range targets[i].LUNs {
			_, _, snapshot := protocol.CutSnapshotPath(l.Path)
			expected := replicated || len(primaries[l.VolumeID]) > 0
			if expected && !covered(l) && !snapshot && !isWithin(l.Path, points.TestFolder) {
				names = append(names, join(svc.deps.Volumes.NameOf(l.VolumeID), l.Path))
			}
		}
	}
	if len(names) == 0 {
		return nil, err
	}
	slices.Sort(names)
	return []api.Problem{problemkind.ReplicaUncovered.Newf(problemkind.Subject{},
		"mapped, but not replicated: %s", shortList(slices.Compact(names)))}, err
}
