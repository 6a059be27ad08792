package jobs

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/internal/clock"
)

const (
	sweepInterval = 30 * time.Minute
	sweepLimit    = time.Minute
)

// RunSweeper deletes the records that have outlived api.JobLifetime, until ctx ends.
func (svc *Service) RunSweeper(ctx context.Context) {
	for clock.Sleep(ctx, sweepInterval) == nil {
		if err := svc.sweep(ctx, time.Now()); err != nil {
			svc.deps.Log.Debug("old jobs were not deleted", "error", err)
		}
	}
}

func (svc *Service) sweep(ctx context.Context, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, sweepLimit)
	defer cancel()
	stored, err := svc.deps.Table.List(ctx, "")
	if err != nil {
		return err
	}
	old := slices.DeleteFunc(stored, func(r records.Job) bool { return now.Sub(r.Written) < api.JobLifetime })
	return svc.deleteEnded(ctx, old, len(old))
}

// makeRoom deletes the oldest records beyond the limits. The owner's go first, so that one busy
// caller does not push out the records of others.
func (svc *Service) makeRoom(ctx context.Context, owner string) error {
	if err := svc.trim(ctx, ownerPrefix(owner), svc.limits.keptPerOwner); err != nil {
		return err
	}
	return svc.trim(ctx, "", svc.limits.kept)
}

func (svc *Service) trim(ctx context.Context, prefix string, keep int) error {
	if n, err := svc.deps.Table.Count(ctx, prefix); err != nil || n < keep+svc.limits.slack {
		return err
	}
	if !svc.trimming.TryLock() {
		return nil
	}
	defer svc.trimming.Unlock()
	stored, err := svc.deps.Table.List(ctx, prefix)
	if err != nil {
		return err
	}
	return svc.deleteEnded(ctx, stored, len(stored)-keep)
}

// deleteEnded deletes the first n of the records whose jobs do not run.
func (svc *Service) deleteEnded(ctx context.Context, stored []records.Job, n int) error {
	var ended []records.Job
	asked := nodeAnswers{}
	for i := 0; i < len(stored) && len(ended) < n; i++ {
		if job, err := svc.resolve(ctx, &stored[i], asked); err == nil && job.State != api.JobRunning {
			ended = append(ended, stored[i])
		}
	}
	return svc.deps.Table.Delete(ctx, ended...)
}
