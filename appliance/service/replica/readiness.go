package replica

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/points"
)

// A standby checks that it could fail over, so that nobody learns the contrary on the day of a disaster.
const (
	readinessEvery = 10 * time.Minute
	obstacleEvery  = time.Minute // while it could not
)

// checkReadiness is called after each step.
func (l *replicaLoop) checkReadiness(ctx context.Context) {
	l.mu.Lock()
	r := l.seen
	l.mu.Unlock()
	every := readinessEvery
	if r.Obstacle != "" {
		every = obstacleEvery
	}
	if r.Role == string(api.ReplicaStandby) && len(r.Points) > 0 && !r.Deleting && time.Since(l.checked) >= every {
		l.checked = time.Now()
		l.record.svc.noteObstacle(ctx, r)
	}
}

// CheckPlace is an images.PlaceCheck. A failover to a guest is blocked by any image in the replica's sources, and
// elsewhere only by one that has the name of an image of the point.
func (svc *Service) CheckPlace(ctx context.Context, r *records.Replica, path string) error {
	if isWithin(path, points.TestFolder) || !r.Guest && !svc.newestPointHas(ctx, r, path) {
		return nil
	}
	hint := "choose another name"
	if r.Guest {
		hint += " outside the replica's sources, or in the folder " + points.TestFolder
	}
	return api.Errorf(api.Refused, "%s belongs to replica %s, and an image there would block a failover to this site",
		join(svc.volumeName(r), path), r.Name).WithHint("%s", hint)
}

// newestPointHas is false if the point cannot be read, so that a damaged replica blocks no other work.
func (svc *Service) newestPointHas(ctx context.Context, r *records.Replica, path string) bool {
	if len(r.Points) == 0 {
		return false
	}
	has, err := svc.points(r).HasImage(ctx, r.Points[len(r.Points)-1].Stored, path)
	return err == nil && has
}

// noteObstacle stores why a failover to the newest point would be refused, if that can be told now.
func (svc *Service) noteObstacle(ctx context.Context, r *records.Replica) {
	e := svc.engine(r, nil)
	p, err := e.Find(ctx, "", false)
	if err != nil {
		return
	}
	obstacle := ""
	if err := e.Volume.CheckPromote(ctx, p); err != nil {
		if !slices.Contains([]api.Code{api.Exists, api.Refused, api.Invalid}, api.CodeOf(err)) {
			return
		}
		obstacle = fmt.Sprintf("%.*s", maxWarning, err)
	}
	if obstacle == r.Obstacle {
		return
	}
	_, err = svc.deps.Store.Update(ctx, r.ID, func(now *records.Replica) error {
		if now.Role == string(api.ReplicaStandby) && now.Head.Term == r.Head.Term {
			now.Obstacle = obstacle
		}
		return nil
	})
	if err != nil {
		svc.deps.Log.Debug("an obstacle to a failover is not recorded", "replica", r.Name, "error", err)
	}
}
