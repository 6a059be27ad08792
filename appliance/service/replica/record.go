package replica

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/replica/roles"
)

// replicaRecord implements roles.Store. To the engine, a replica that is being deleted is gone.
type replicaRecord struct {
	svc      *Service
	id       string
	volumeID string // an engine must never compare the record with the points of a former volume
}

func engineRecord(r *records.Replica) *roles.Record {
	return &roles.Record{
		State: r.ReplicaState, Revision: r.Revision, Name: r.Name, Site: r.Site, Tested: r.Test.Point,
		Every: r.Every, Keep: r.Keep, Paused: r.Paused, Strict: r.Strict, Confirmations: r.Confirmations,
		VerifyEvery: verifyInterval(r),
	}
}

func (rr replicaRecord) read(ctx context.Context) (*records.Replica, error) {
	r, err := rr.svc.deps.Store.Get(ctx, rr.id)
	if err == nil && r.Deleting {
		err = errDeleting(&r)
	}
	if err == nil && r.VolumeID != rr.volumeID {
		err = api.Errorf(api.Unavailable, "replica %s has moved to another volume", r.Name).WithHint("try again")
	}
	return &r, err
}

// Load implements roles.Store.
func (rr replicaRecord) Load(ctx context.Context) (roles.Record, error) {
	r, err := rr.read(ctx)
	return *rr.svc.placedRecord(r), err
}

// Save implements roles.Store. It logs the changes that a user wants to find later.
func (rr replicaRecord) Save(ctx context.Context, revision int64, s roles.State) error {
	var was roles.State
	r, err := rr.svc.deps.Store.Update(ctx, rr.id, func(r *records.Replica) error {
		if r.Revision != revision {
			return store.ErrConflict
		}
		was, r.ReplicaState = r.ReplicaState, s
		if s.Role == string(api.ReplicaPromoting) || s.Takeover.Term != "" && !s.Takeover.At.Equal(was.Takeover.At) {
			r.Adopted = false
		}
		if was.Role != s.Role { // only an administrator makes a site the primary again, wherever it is by then
			r.Home = records.ReplicaHome{}
			rr.svc.recordHome(r)
		}
		if s.Role != string(api.ReplicaStandby) {
			r.Obstacle = ""
		} else if r.StandbyKeep != "" { // for good: no promotion may make its points expire
			r.Keep, r.StandbyKeep = r.StandbyKeep, ""
		}
		return nil
	})
	if err != nil {
		return err
	}
	if was.Role != s.Role {
		rr.svc.recordEvent(ctx, &r, "role", ": this site was %s, and is now %s", was.Role, s.Role)
	}
	if v := s.Verified; !v.Began.IsZero() && !v.Ended.Equal(was.Verified.Ended) {
		rr.svc.recordEvent(ctx, &r, "verify", " was verified: %s", roles.DescribeVerification(v).Summary())
	}
	if was.Problem == "" && s.Problem != "" {
		rr.svc.recordEvent(ctx, &r, "failed", ": %s", s.Problem)
	}
	return nil
}

// hear stores what the other site has said of its settings, if that is news. It will say so again, so news that
// comes too fast can be left out.
func (svc *Service) hear(ctx context.Context, r *records.Replica, far records.ReplicaNotice) error {
	if err := checkNotice(far); err != nil || far == r.Far || !svc.runner.paceOf(r.ID).notices.Allow() {
		return err
	}
	var was records.ReplicaNotice
	_, err := svc.deps.Store.Update(ctx, r.ID, func(r *records.Replica) error { was, r.Far = r.Far, far; return nil })
	if err == nil && (was.Every != far.Every || was.Paused != far.Paused) {
		svc.recordEvent(ctx, r, "change", " was changed at site %s: every %v%s", r.Site, far.Every, pauseNote(far.Paused))
	}
	return err
}

func pauseNote(paused bool) string {
	if paused {
		return "; it is paused"
	}
	return ""
}

func (svc *Service) notice(r *records.Replica) records.ReplicaNotice {
	return records.ReplicaNotice{
		Place: join(svc.volumeName(r), r.Folder), Every: r.Every, Paused: r.Paused, Recovery: true,
	}
}
