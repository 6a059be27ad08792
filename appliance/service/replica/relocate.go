package replica

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/roles"
)

// A replica can change its volume at either site. The primary follows its images after they have moved, and starts
// without points; the standby then finds the images by their paths, and compares checksums. A standby copies all of
// its points first. The old volume's points are deleted last, so an interruption leaves at worst an unused copy.

// relocate moves a replica to the volume of sources.
func (svc *Service) relocate(ctx context.Context, old *records.Replica, sources []string) error {
	name, _, _ := strings.Cut(sources[0], "/")
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return err
	}
	moved := *old
	moved.VolumeID = v.ID
	if err := cmp.Or(checkRelocatable(old), svc.points(&moved).CheckVolume()); err != nil {
		return err
	}
	prepare := svc.followImages
	if old.Role == string(api.ReplicaStandby) {
		prepare = svc.copyPoints
	}
	if err := prepare(ctx, old, &moved, sources); err != nil {
		return err
	}
	_, err = svc.deps.Store.UpdateAmong(ctx, old.ID, func(r *records.Replica, others []records.Replica) error {
		if err := svc.switchVolume(ctx, r, old, &moved); err != nil {
			return err
		}
		return svc.checkApart(r, others)
	})
	if err != nil {
		return err
	}
	svc.recordEvent(ctx, &moved, "change", " has moved from volume %s", svc.volumeName(old))
	if err := whileBusy(ctx, func() error { return svc.points(old).Remove(ctx) }); err != nil {
		svc.recordEvent(ctx, old, "warning", " has left points on its former volume: %v", err)
	}
	_, _ = svc.AdoptReplicas(ctx, v) // it may have an alert about the copies
	return nil
}

func checkRelocatable(r *records.Replica) error {
	switch {
	case r.Deleting:
		return errDeleting(r)
	case r.Test.Point != "":
		return checkDelete(r, false)
	case r.Role == string(api.ReplicaStandby) && !r.Paused:
		return api.Errorf(api.Refused, "replica %s must not receive while its points are copied", r.Name).
			WithHint("lunarctl replica pause %s", r.Name)
	case r.Role == string(api.ReplicaStandby):
		return nil
	case r.Role != string(api.ReplicaPrimary):
		return api.Errorf(api.Refused, "replica %s is %s, and cannot change its volume", r.Name, r.Role)
	}
	for i := range r.Points {
		if p := &r.Points[i]; !p.AtPeer && (!p.Broken || p.Unverified || p.Inconclusive) && p.Term != r.Head.Term {
			return api.Errorf(api.Refused, "only this site has point %s from before the last failover, and a "+
				"primary's points do not move to the new volume", p.Name()).
				WithHint("delete such points, or let them expire")
		}
	}
	if e, ok := errors.AsType[*api.Error](engineRecord(r).CheckDelete(false)); ok {
		return api.Errorf(e.Code, "%s", e.Message).WithHint("a primary's points do not move to the new volume: " +
			"first release the other site, and delete pinned and diverged points")
	}
	return nil
}

// switchVolume changes the present record r, if what was prepared for old still fits.
func (svc *Service) switchVolume(ctx context.Context, r, old, moved *records.Replica) error {
	if err := checkRelocatable(r); err != nil {
		return err
	}
	uncopied := func(p roles.Point) bool {
		return !slices.ContainsFunc(old.Points, func(o roles.Point) bool { return o.Stored == p.Stored })
	}
	isStandby := r.Role == string(api.ReplicaStandby)
	if r.VolumeID != old.VolumeID || r.Role != old.Role || isStandby && slices.ContainsFunc(r.Points, uncopied) {
		return api.Errorf(api.Unavailable, "replica %s was changed during the operation", r.Name).WithHint("try again")
	}
	former, err := svc.points(r).List(ctx)
	if err != nil && !svc.deps.Volumes.Ejected(r.VolumeID) {
		return err
	}
	r.VolumeID = moved.VolumeID
	r.Sources = moved.Sources
	r.Home = records.ReplicaHome{}
	r.ReplicaState = engineRecord(r).Relocated(former, roles.SystemClock{})
	return nil
}

// followImages refuses unless all images have left the old volume, which also catches a mistyped volume.
func (svc *Service) followImages(ctx context.Context, old, moved *records.Replica, sources []string) error {
	if err := svc.placedRecord(old).CheckHome(); err != nil {
		return err
	}
	if !svc.deps.Volumes.Ejected(old.VolumeID) {
		left, err := svc.ownImages(ctx, old, nil)
		if err != nil {
			return err
		}
		if len(left) > 0 {
			return api.Errorf(api.Invalid, "replica %s still has images on its volume: %s", old.Name, shortList(left)).
				WithHint("move them first, or create another replica")
		}
	}
	paths, err := svc.parseSources(ctx, moved, sources)
	if err != nil {
		return err
	}
	if err := changeSources(moved, paths); err != nil {
		return err
	}
	arrived, err := svc.ownImages(ctx, moved, nil)
	if err == nil && len(arrived) == 0 {
		return api.Errorf(api.NotFound, "there is no image at %.200q", sources[0])
	}
	return err
}

// copyPoints gives the new volume all points of a standby, each as the difference to the point before it.
func (svc *Service) copyPoints(ctx context.Context, old, moved *records.Replica, sources []string) error {
	if err := svc.checkNewPlace(ctx, old, moved, sources); err != nil {
		return err
	}
	ctx, end, err := svc.deps.Failover.Work.Begin(ctx, old.VolumeID, moved.VolumeID)
	if err != nil {
		return err
	}
	defer end()
	ctx, job := svc.deps.Jobs.Start(ctx, "replica.relocate", jobObject(old), 0)
	defer svc.deps.Jobs.End(job)
	from, to := svc.points(old), svc.points(moved)
	present, err := to.List(ctx)
	var base *roles.Point
	for i := 0; err == nil && i < len(old.Points); i++ {
		if p := old.Points[i]; present[p.Stored] != roles.Whole {
			err = from.CopyTo(ctx, to, p, base)
		}
		base = &old.Points[i]
	}
	if err == nil {
		err = from.CopyNotesTo(ctx, to)
	}
	if err == nil {
		present, err = to.List(ctx)
	}
	missing := func(p roles.Point) bool { return present[p.Stored] != roles.Whole }
	if err == nil && slices.ContainsFunc(old.Points, missing) {
		return api.Errorf(api.Failed, "a copy of a point was deleted or damaged during the operation").
			WithHint("try again")
	}
	return err
}

func (svc *Service) checkNewPlace(ctx context.Context, old, moved *records.Replica, sources []string) error {
	if len(sources) > 1 || strings.TrimRight(sources[0], "/") != svc.volumeName(moved) {
		return api.Errorf(api.Invalid, "a standby's paths cannot be changed").
			WithHint("use only --source %s", svc.volumeName(moved))
	}
	if node := svc.coordinator(old); node != svc.deps.Node {
		return api.Errorf(api.Refused, "only the coordinator of volume %s can copy its points", svc.volumeName(old)).
			WithHint("run the command on node %s", node)
	}
	if from, err := svc.deps.Sites.Lookup(ctx, old.Site); err == nil && old.Guest {
		if err := svc.checkAllowed(moved, nil, from); err != nil {
			return err
		}
	}
	all, err := svc.deps.Store.List(ctx)
	if err := cmp.Or(err, svc.checkApart(moved, all)); err != nil {
		return err
	}
	return svc.checkVacant(ctx, moved, nil)
}
