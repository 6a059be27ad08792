package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/coordinator"
	"lunar/internal/clock"
)

// A volume can have the points of a replica that has no record: after a reinstallation or a database restore.
// Its coordinator looks for them when its term begins, and then now and again.
const (
	leftoverRetry = 2 * time.Second
	leftoverEvery = 10 * time.Minute
	maxNamed      = 8 // IDs or images in a message
)

// watchLeftovers adopts them. It is a failover.TermWork.
func (svc *Service) watchLeftovers(ctx context.Context, v *volumes.Volume, _ *coordinator.Parts) {
	for wait := leftoverRetry; clock.Sleep(ctx, wait) == nil; {
		wait = leftoverEvery
		if _, err := svc.AdoptReplicas(ctx, v); err != nil {
			wait = leftoverRetry
		}
	}
}

// AdoptReplicas adopts the replicas on a volume that have no record, and returns notes for the user. Those that cannot
// be adopted raise an alert.
func (svc *Service) AdoptReplicas(ctx context.Context, v *volumes.Volume) (notes []string, failure error) {
	ids, err := svc.leftovers(ctx, v)
	causes := map[string]error{}
	for _, id := range ids {
		more, err := svc.adopt(ctx, v, id)
		notes = append(notes, more...)
		causes[id] = err
		if err != nil && (api.CodeOf(err) == api.Unavailable || api.CodeOf(err) == api.Failed) {
			failure = err
		}
	}
	if len(ids) > 0 { // another call may have adopted some
		ids, err = svc.leftovers(ctx, v)
	}
	subject := problemkind.Subject{Name: v.Name(), ID: v.ID}
	switch {
	case err != nil || failure != nil && api.CodeOf(failure) == api.Unavailable: // the next try may adopt them
		return notes, cmp.Or(err, failure)
	case len(ids) == 0:
		return notes, svc.deps.Alerts.ResolveIfRaised(ctx, problemkind.ReplicaLeftover.Key(subject))
	}
	for i, id := range ids {
		ids[i] = fmt.Sprintf("%s (%v)", id, causes[id])
	}
	problem := problemkind.ReplicaLeftover.Newf(subject, "it has replicas that cannot be adopted: %s", shortList(ids))
	svc.deps.Alerts.Raise(ctx, problem)
	return append(notes, problem.Text), failure
}

// leftovers returns the IDs that have files both before and after the records are read, and are not among those.
func (svc *Service) leftovers(ctx context.Context, v *volumes.Volume) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	before, err := svc.deps.Points.IDsOn(ctx, v.Name())
	if err != nil || len(before) == 0 {
		return nil, err
	}
	all, err := svc.deps.Store.List(ctx)
	if err != nil {
		return nil, err
	}
	ids, err := svc.deps.Points.IDsOn(ctx, v.Name())
	return slices.DeleteFunc(ids, func(id string) bool {
		known := func(r records.Replica) bool { return r.ID == id && r.VolumeID == v.ID }
		return !slices.Contains(before, id) || slices.ContainsFunc(all, known)
	}), err
}

// deleteLeftover removes the points that have that ID and no record.
func (svc *Service) deleteLeftover(ctx context.Context, id string, force bool) error {
	for _, v := range svc.deps.Volumes.All() {
		if ids, err := svc.leftovers(ctx, v); err != nil || !slices.Contains(ids, id) {
			continue
		}
		if !force {
			return api.Errorf(api.Refused, "the points of %s on volume %s may have data that exists nowhere else",
				id, v.Name()).WithForceHint("use --force to delete them")
		}
		r := &records.Replica{ID: id, Name: id, VolumeID: v.ID}
		if err := svc.points(r).Remove(ctx); err != nil {
			return err
		}
		svc.recordEvent(ctx, r, "delete", " had no record, and its points were deleted")
		_, err := svc.AdoptReplicas(ctx, v) // for the alert
		return operation.APIError(err)
	}
	return noSuchReplica(id)
}

func shortList(names []string) string {
	if len(names) > maxNamed {
		return strings.Join(names[:maxNamed], ", ") + " and others"
	}
	return strings.Join(names, ", ")
}
