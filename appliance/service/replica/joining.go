package replica

import (
	"cmp"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/points"
)

// The first point with a new image assumes firstJoinRate. Later points adapt their budget until a transfer takes one
// interval.
const (
	firstJoinRate = 1 << 20 // bytes a second
	minJoinBudget = 4 << 20
	maxJoinBudget = 1 << 50
	maxJoinFactor = 4 // by which the budget grows or shrinks from point to point
)

// joiningOf bounds the new images in the next point. The first point and requested points are complete.
func joiningOf(r *records.Replica) points.Joining {
	record := engineRecord(r)
	base := record.Newest()
	if r.Role != string(api.ReplicaPrimary) || !r.Far.Recovery || record.AwaitsWanted() || base == nil ||
		base.Term != r.Head.Term {
		return points.Joining{}
	}
	budget := float64(min(cmp.Or(r.Rate, firstJoinRate), firstJoinRate)) * r.Every.Seconds()
	if base.Joining > 0 {
		factor := r.Every.Seconds() / max(base.Arrived.Sub(base.Taken).Seconds(), 1)
		budget = max(budget/4, float64(base.Budget)*min(max(factor, 1.0/maxJoinFactor), maxJoinFactor))
	}
	if r.Rate > 0 { // zeroes travel quickly, and say nothing about the data after them
		budget = min(budget, maxJoinFactor*float64(r.Rate)*r.Every.Seconds())
	}
	return points.Joining{Base: base.Stored, Budget: int64(min(max(budget, minJoinBudget), maxJoinBudget))}
}
