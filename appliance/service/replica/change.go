package replica

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/replica/roles"
	"lunar/internal/clock"
)

// deletePoll is the interval at which DeleteReplica looks for the loop's result.
const deletePoll = 100 * time.Millisecond

// ChangeReplica serves PATCH /v1/replicas/{name}.
func (svc *Service) ChangeReplica(ctx context.Context, name string, order api.ChangeReplica) (api.Replica, error) {
	old, err := svc.find(ctx, name)
	if err != nil {
		return api.Replica{}, err
	}
	sources, err := svc.changePlaces(ctx, old, &order)
	if err != nil {
		return api.Replica{}, explain(name, err)
	}
	r, err := svc.deps.Store.UpdateAmong(ctx, old.ID, func(r *records.Replica, others []records.Replica) error {
		if order.Confirm {
			if err := svc.confirm(r); err != nil {
				return err
			}
		}
		if err := applySettings(r, &order); err != nil || sources == nil {
			return err
		}
		if r.Role != string(api.ReplicaPrimary) {
			return api.Errorf(api.Invalid,
				"this site is not the primary of replica %s; only the primary can change the sources", name)
		}
		if err := changeSources(r, sources); err != nil {
			return err
		}
		return svc.checkApart(r, others)
	})
	if err != nil {
		return api.Replica{}, explain(name, err)
	}
	if order.Confirm {
		svc.recordEvent(ctx, &r, "change", ": this site was confirmed as the only primary")
		_ = svc.RefreshAccess(ctx) // or the watch does
	} else {
		svc.recordEvent(ctx, &r, "change", " was changed: every %v, retention %q%s",
			r.Every, r.Keep, pauseNote(r.Paused))
	}
	return svc.describe(&r), nil
}

// changePlaces changes the standby and the volume. It returns new sources on the same volume, for the caller to store.
func (svc *Service) changePlaces(ctx context.Context, r *records.Replica, order *api.ChangeReplica) ([]string, error) {
	if order.Site != "" || order.To != "" {
		if err := svc.changeSite(ctx, *r, order); err != nil {
			return nil, err
		}
	}
	switch {
	case len(order.Sources) == 0:
		return nil, nil
	case isWithin(order.Sources[0], svc.volumeName(r)):
		return svc.parseSources(ctx, r, order.Sources)
	}
	return nil, svc.relocate(ctx, r, order.Sources)
}

func applySettings(r *records.Replica, order *api.ChangeReplica) error {
	if r.Deleting {
		return errDeleting(r)
	}
	setIfGiven((*int64)(&r.Every), order.EveryNS)
	if order.Keep != nil && *order.Keep != r.Keep {
		r.Keep, r.StandbyKeep = *order.Keep, ""
	}
	setIfGiven(&r.Rate, order.Rate)
	setIfGiven(&r.NoHooks, order.NoHooks)
	setIfGiven(&r.NoCompress, order.NoCompress)
	setIfGiven(&r.Strict, order.Strict)
	if order.VerifyEveryNS != nil {
		if err := setVerifyInterval(r, time.Duration(*order.VerifyEveryNS)); err != nil {
			return err
		}
	}
	if order.Paused != nil {
		setPaused(r, *order.Paused)
	}
	return cleanSettings(&r.ReplicaSettings)
}

func setIfGiven[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

func setPaused(r *records.Replica, paused bool) {
	if paused != r.Paused { // that ends a transfer, whose failure is then no problem
		r.Bell++
	}
	r.Paused = paused
	if paused {
		r.Wanted = 0
		r.Verifying = roles.Verification{}
	}
}

// DeleteReplica serves DELETE /v1/replicas/{name}. The loop removes the points, so that none is made beside that.
func (svc *Service) DeleteReplica(ctx context.Context, name string, force bool) error {
	r, err := svc.find(ctx, name)
	if api.CodeOf(err) == api.NotFound && validID.MatchString(name) {
		return svc.deleteLeftover(ctx, name, force)
	}
	if err != nil {
		return err
	}
	if svc.deps.Witness {
		return errWitness
	}
	if svc.deps.Volumes.Ejected(r.VolumeID) {
		return svc.forget(ctx, r, force)
	}
	_, err = svc.deps.Store.Update(ctx, r.ID, func(r *records.Replica) error {
		if err := checkDelete(r, force); err != nil {
			return err
		}
		r.Deleting, r.Problem = true, ""
		r.Bell++
		return nil
	})
	if err != nil {
		return explain(name, err)
	}
	svc.recordEvent(ctx, r, "delete", " is being deleted, with its points at this site")
	return svc.whileCoordinated(ctx, r, func(ctx context.Context) error { return svc.awaitDeletion(ctx, r.ID) })
}

func checkDelete(r *records.Replica, force bool) error {
	switch {
	case r.Deleting:
		return nil
	case r.Test.Point != "":
		return api.Errorf(api.Busy, "replica %s is being tested", r.Name).
			WithHint("end the test first: lunarctl replica test %s --end", r.Name)
	}
	return engineRecord(r).CheckDelete(force)
}

// forget deletes only the record of a replica whose volume is not in the cluster.
func (svc *Service) forget(ctx context.Context, r *records.Replica, force bool) error {
	if !force {
		return api.Errorf(api.Refused,
			"volume %s is not in the cluster, so the points of replica %s would remain on it",
			svc.volumeName(r), r.Name).WithForceHint("add the volume again first, or use --force")
	}
	if err := svc.deps.Store.Remove(ctx, r.ID); err != nil {
		return explain(r.Name, err)
	}
	svc.recordEvent(ctx, r, "delete", " was deleted; its points remain on the volume")
	return nil
}

func (svc *Service) awaitDeletion(ctx context.Context, id string) error {
	for {
		r, err := svc.deps.Store.Get(ctx, id)
		switch {
		case errors.Is(err, store.ErrNotFound):
			return nil
		case err != nil:
			return err
		case r.Problem != "":
			return api.Errorf(api.Failed, "not all points of replica %s were removed: %s", r.Name, r.Problem).
				WithHint("remove the cause, and the deletion resumes")
		}
		if err := clock.Sleep(ctx, deletePoll); err != nil {
			return err
		}
	}
}

// finishDeletion is the loop's step for a replica that is being deleted.
func (svc *Service) finishDeletion(ctx context.Context, r *records.Replica) error {
	failure := whileBusy(ctx, func() error { return svc.points(r).Remove(ctx) })
	if failure == nil {
		return svc.deps.Store.Remove(ctx, r.ID)
	}
	if ctx.Err() != nil || r.Problem == failure.Error() {
		return failure
	}
	_, err := svc.deps.Store.Update(ctx, r.ID, func(r *records.Replica) error { r.Problem = failure.Error(); return nil })
	return errors.Join(failure, err)
}
