package replica

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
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
