package move

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
)

const (
	// FailureShown is how long a move that has failed is a problem, unless it is repeated or given up.
	FailureShown = 24 * time.Hour
	// quietWait is the age up to which a move may wait without being a problem.
	quietWait = 5 * time.Minute
)

// Problems is a health.ClusterSource.
func (svc *Service) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	all, err := svc.store.List(ctx)
	return problemsOf(all, svc.deps.Volumes.Names(), time.Now()), problemkind.MoveFailed.UnknownIf(err)
}

// problemsOf returns at most one problem of each kind for a source, since a drain's moves tend to fail together.
// names has the volumes by ID.
func problemsOf(all []records.Move, names map[string]string, now time.Time) (problems []api.Problem) {
	failed, waiting := map[string][]*records.Move{}, map[string][]*records.Move{}
	for i := range all {
		m := &all[i]
		switch volume := names[m.From.VolumeID]; {
		case volume == "":
		case m.State == records.MoveFailed && !m.Cancel && now.Sub(m.Ended) < FailureShown:
			failed[volume] = append(failed[volume], m)
		case m.State != records.MoveQueued && !m.State.Ended() && m.Waiting != "" && now.Sub(m.Created) > quietWait:
			waiting[volume] = append(waiting[volume], m)
		}
	}
	for _, volume := range slices.Sorted(maps.Keys(failed)) {
		m := failed[volume][0]
		problems = append(problems, problemkind.MoveFailed.Newf(problemkind.Subject{Name: volume},
			"the move of %s/%s has failed%s: %s", volume, m.From.Path, andOthers(failed[volume]), m.Failure))
	}
	for _, volume := range slices.Sorted(maps.Keys(waiting)) {
		m := waiting[volume][0]
		problems = append(problems, problemkind.MoveWaiting.Newf(problemkind.Subject{Name: volume},
			"the move of %s/%s is stalled%s: %s", volume, m.From.Path, andOthers(waiting[volume]), m.Waiting))
	}
	return problems
}

func andOthers(moves []*records.Move) string {
	if len(moves) == 1 {
		return ""
	}
	return fmt.Sprintf(", like %d more", len(moves)-1)
}
