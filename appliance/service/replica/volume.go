package replica

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/secret"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
	"lunar/internal/clock"
)

// maxWarnings bounds what the record keeps of a point's warnings, and maxWarning the characters of each.
const (
	maxWarnings = 8
	maxWarning  = 500
)

// Another node closes a session's files only when its watch shows that the session is over.
const (
	busyPatience = 5 * time.Second
	busyPause    = 100 * time.Millisecond
)

// replicaVolume implements roles.Volume. It adds what needs the record, or this node's sessions.
type replicaVolume struct {
	*points.Replica
	record replicaRecord
}

// Take implements roles.Volume. It reads the sources anew, which may have changed since the step began.
func (v *replicaVolume) Take(ctx context.Context, p roles.Point) (roles.Point, error) {
	svc := v.record.svc
	r, err := v.record.read(ctx)
	if err != nil {
		return p, err
	}
	part := svc.points(r)
	part.Joining = joiningOf(r)
	p.Budget = part.Joining.Budget
	if p, err = part.Take(ctx, p); err != nil {
		return p, err
	}
	return p, v.noteWarnings(ctx, r, p)
}

// noteWarnings stores and logs those of a point that was made here, if they are news.
func (v *replicaVolume) noteWarnings(ctx context.Context, r *records.Replica, p roles.Point) error {
	svc := v.record.svc
	info, err := v.Describe(ctx, p.Stored)
	var warnings []string
	for _, text := range info.Warnings[:min(len(info.Warnings), maxWarnings)] {
		warnings = append(warnings, fmt.Sprintf("%.*s", maxWarning, secret.WithoutHookCommand(text)))
	}
	if err != nil || slices.Equal(warnings, r.Warnings) {
		return err
	}
	for _, text := range warnings {
		svc.recordEvent(ctx, r, "warning", ": point %s: %s", p.Name(), text)
	}
	_, err = svc.deps.Store.Update(ctx, r.ID, func(r *records.Replica) error { r.Warnings = warnings; return nil })
	return err
}

// PlanRelease implements roles.Volume.
func (v *replicaVolume) PlanRelease(ctx context.Context, p roles.Point, force bool) error {
	r, err := v.record.read(ctx)
	if err != nil {
		return err
	}
	return v.record.svc.points(r).PlanRelease(ctx, p, force)
}

// Release implements roles.Volume. It logs what the final point lacks.
func (v *replicaVolume) Release(ctx context.Context, p roles.Point) (roles.Point, error) {
	r, err := v.record.read(ctx)
	if err == nil {
		p, err = v.Replica.Release(ctx, p)
	}
	if err != nil {
		return p, err
	}
	return p, v.noteWarnings(ctx, r, p)
}

// Receive implements roles.Volume.
func (v *replicaVolume) Receive(
	ctx context.Context, p roles.Point, base *roles.Point, manifest json.RawMessage,
) (json.RawMessage, error) {
	svc := v.record.svc
	r, err := v.record.read(ctx)
	if err != nil {
		return nil, err
	}
	if r.Making.Stored != p.Stored {
		return nil, errNoSession
	}
	if err := v.admitSources(ctx, r, base, manifest); err != nil {
		return nil, err
	}
	part := svc.points(r) // with the images that are suspect by now
	part.Urgent = engineRecord(r).AwaitsFinal()
	if err := v.pinLastCopy(ctx, r, manifest); err != nil {
		return nil, err
	}
	return svc.runner.sessions.open(ctx, r, p.Stored, func(ctx context.Context) (s *points.Session, err error) {
		err = whileBusy(ctx, func() (err error) { s, err = part.Receive(ctx, p, base, manifest); return err })
		return s, err
	})
}

// admitSources checks where an offered point would put its images, and keeps other replicas from there.
func (v *replicaVolume) admitSources(
	ctx context.Context, r *records.Replica, base *roles.Point, manifest json.RawMessage,
) error {
	svc := v.record.svc
	info, err := v.Inspect(manifest)
	if err != nil {
		return err
	}
	from, err := svc.deps.Sites.Lookup(ctx, r.Site)
	if err != nil {
		return err
	}
	offered, granted := *r, v.granted(ctx, r, base)
	if err := setSources(&offered, info.Sources); err != nil {
		return err
	}
	if err := svc.checkAllowed(&offered, granted, from); err != nil || slices.Equal(offered.Sources, r.Sources) {
		return err
	}
	if err := svc.checkVacant(ctx, &offered, r); err != nil {
		return err
	}
	_, err = svc.deps.Store.UpdateAmong(ctx, r.ID, func(r *records.Replica, others []records.Replica) error {
		if r.Making.Stored != offered.Making.Stored {
			return errNoSession
		}
		r.Sources = offered.Sources
		return svc.checkApart(r, others)
	})
	return err
}

// granted returns r with the areas that this site has given the other, or nil. They include those that it has sent
// in base: the other site may have taken over before it heard of a rename.
func (v *replicaVolume) granted(ctx context.Context, r *records.Replica, base *roles.Point) *records.Replica {
	if r.Guest {
		return nil
	}
	granted := *r
	if base != nil && base.Local && len(r.Sources) > 0 {
		if info, err := v.Describe(ctx, base.Stored); err == nil {
			granted.Sources = slices.Concat(r.Sources, info.Sources)
		}
	}
	return &granted
}

// Seal implements roles.Volume.
func (v *replicaVolume) Seal(ctx context.Context, p roles.Point) (roles.Point, error) {
	p, err := v.record.svc.runner.sessions.seal(ctx, v.record.id, p)
	if err == nil {
		v.unpinReturned(ctx, p)
	}
	return p, err
}

// CheckPromote implements roles.Volume.
func (v *replicaVolume) CheckPromote(ctx context.Context, p roles.Point) error {
	svc := v.record.svc
	r, err := v.record.read(ctx)
	if err != nil {
		return err
	}
	info, err := v.Describe(ctx, p.Stored)
	if err == nil {
		err = setSources(r, info.Sources)
	}
	if err != nil {
		return err
	}
	all, err := svc.deps.Store.List(ctx)
	if err == nil {
		err = svc.checkApart(r, all)
	}
	if err == nil {
		err = v.Replica.CheckPromote(ctx, p)
	}
	if err != nil || !r.Guest {
		return err
	}
	own, err := svc.ownImages(ctx, r, nil)
	if err == nil && len(own) > 0 {
		return api.Errorf(api.Exists, "images of this site would become part of replica %s, and be sent to site %s: %s",
			r.Name, r.Site, shortList(own)).
			WithHint("move them out of the replica's sources; %s is never replicated", points.TestFolder)
	}
	return err
}

// Promote implements roles.Volume. The replica gets the sources that it had at the point.
func (v *replicaVolume) Promote(ctx context.Context, p roles.Point, term string) error {
	svc := v.record.svc
	info, err := v.Describe(ctx, p.Stored)
	if err != nil {
		return err
	}
	r, err := svc.deps.Store.UpdateAmong(ctx, v.record.id, func(r *records.Replica, others []records.Replica) error {
		r.Warnings = nil
		r.OwnPortGroups = r.IsSecondSite()
		if !r.Promotion.UnderWay(term) {
			return api.Errorf(api.Busy, "the failover of replica %s has ended", r.Name)
		}
		if err := setSources(r, info.Sources); err != nil {
			return err
		}
		return svc.checkApart(r, others)
	})
	if err != nil {
		return err
	}
	return svc.points(&r).Promote(records.WithPromotion(ctx, r.ID, term), p, term)
}

// whileBusy repeats a call that finds files open, for busyPatience.
func whileBusy(ctx context.Context, call func() error) error {
	for end := time.Now().Add(busyPatience); ; {
		err := call()
		if api.CodeOf(err) != api.Busy || time.Now().After(end) || clock.Sleep(ctx, busyPause) != nil {
			return err
		}
	}
}
