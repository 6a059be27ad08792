package daemon

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/problemkind"
	"lunar/internal/release"
)

const oldNodePause = 500 * time.Millisecond

// awaitOldNodes returns once no node that is too old runs or can start. Until then this node changes and serves nothing,
// but it keeps its vote, which the older nodes may need. It does not report itself as ready, so that a system image on
// trial is rolled back.
func (s *databaseWait) awaitOldNodes(ctx context.Context) error {
	defer s.oldNodes.Store(nil)
	for {
		err := s.d.db.CheckReleases(ctx)
		if errors.Is(err, members.ErrTooOld) {
			if last := s.oldNodes.Swap(&err); last == nil || (*last).Error() != err.Error() {
				s.d.log.Warn("this node waits, and serves nothing", "reason", err)
				s.d.notify.status("Serving nothing: %v", err)
			}
		} else if !errors.Is(err, store.ErrUnavailable) && !errors.Is(err, store.ErrConflict) {
			return err
		}
		select {
		case <-s.d.db.Evicted():
			return members.ErrEvicted
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(oldNodePause):
		}
	}
}

// oldNodeProblems reports the members that are too old for this node's release.
func (d *Daemon) oldNodeProblems(context.Context) (problems []api.Problem, unknown []string) {
	if m := d.parts.membership.Current(); m != nil {
		for _, name := range m.OldNodes() {
			problems = append(problems, problemkind.NodeTooOld.Newf(problemkind.Subject{Name: name},
				"node %s cannot take part in the cluster: it last ran a release before %s", name, release.Previous))
		}
	}
	return problems, nil
}
