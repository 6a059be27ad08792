package main

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/internal/values"
)

// resolvePoint replaces a date or time with the name of the replica's newest point in that period. As with backups,
// the default zone is UTC. A diverged point belongs to an abandoned history, so only its name selects it.
func (c replicaCommands) resolvePoint(ctx context.Context, replica string, point *string) error {
	normal, _ := c.normalizePoint(*point) // what is no time is a name
	period, err := values.ParseTime(normal, time.UTC)
	if err != nil {
		return nil //nolint:nilerr // the node looks the name up
	}
	r, err := c.client.Replica(ctx, replica)
	if err != nil {
		return err
	}
	var newest *api.ReplicaPoint
	for i := range r.Points {
		p := &r.Points[i]
		if !p.Diverged && period.Contains(p.Taken) && (newest == nil || p.Taken.After(newest.Taken)) {
			newest = p
		}
	}
	if newest == nil {
		return api.Errorf(api.NotFound, "replica %s has no point taken at %s", replica, period).
			WithHint("`lunarctl replica show %s` lists the points; select a diverged point by its name", replica)
	}
	*point = newest.Name
	return nil
}
