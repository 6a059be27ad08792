package replica

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/site"
)

// A primary can give its replica to a site that lacks it, such as a site that was rebuilt after a disaster. The replica
// keeps its ID, its paths and the primary's points.

// rejoinTerms is what the new standby has to know about the past.
type rejoinTerms struct {
	FirstSite bool     `json:"firstSite,omitempty"` // the new standby replaces the site that created the replica
	Disks     []string `json:"disks,omitempty"`     // the NAAs of the images, if there has been a failover
}

// rejoin makes r.Site the standby at r.Far.Place, and stores both.
func (svc *Service) rejoin(ctx context.Context, r *records.Replica) error {
	if r.Role != string(api.ReplicaPrimary) {
		return api.Errorf(api.Invalid,
			"this site is not the primary of replica %s; only the primary can change the standby", r.Name)
	}
	to, err := svc.deps.Sites.Lookup(ctx, r.Site)
	if err := cmp.Or(err, svc.placedRecord(r).CheckHome(), checkNotice(r.Far)); err != nil {
		return err
	}
	terms := &rejoinTerms{FirstSite: r.IsSecondSite()}
	if r.Head.Number > 1 {
		if terms.Disks, err = svc.points(r).Identities(ctx); err != nil {
			return err
		}
	}
	if _, err := svc.requestStandby(ctx, r, terms); err != nil {
		return err
	}
	_, err = svc.deps.Store.Update(ctx, r.ID, func(now *records.Replica) error {
		now.Site, now.SiteKey = to.Name, to.Key
		now.Far.Place = r.Far.Place
		return nil
	})
	if err == nil {
		svc.recordEvent(ctx, r, "change", " has a new standby: %s at site %s", r.Far.Place, r.Site)
	}
	return err
}

// trackSite follows the answer to a call that has located the replica. A site that lacks the replica and has a new key
// was rebuilt, and gets the replica again. With the same key, its administrator has deleted the replica.
func (svc *Service) trackSite(ctx context.Context, r *records.Replica, answer error) (rejoined bool, _ error) {
	lacks := api.ReasonOf(answer) == api.ReplicaUnknown
	if answer != nil && !lacks {
		return false, answer
	}
	to, err := svc.deps.Sites.Lookup(ctx, r.Site)
	switch {
	case err != nil || to.Key == r.SiteKey:
	case !lacks:
		_, err = svc.deps.Store.Update(ctx, r.ID, func(r *records.Replica) error { r.SiteKey = to.Key; return nil })
	case r.SiteKey != "" && r.Role == string(api.ReplicaPrimary):
		err := svc.rejoin(ctx, r)
		return err == nil, err
	}
	return false, cmp.Or(answer, err)
}

// changeSite carries out Site and To of a change.
func (svc *Service) changeSite(ctx context.Context, r records.Replica, order *api.ChangeReplica) error {
	to, err := svc.deps.Sites.Lookup(ctx, cmp.Or(order.Site, r.Site))
	if err != nil {
		return err
	}
	if _, err := svc.deps.Sites.Lookup(ctx, r.Site); err == nil && to.Name != r.Site {
		return api.Errorf(api.Refused, "site %s is still paired, and could take over replica %s unnoticed", r.Site, r.Name).
			WithHint("if it is lost: lunarctl site remove %s --force", r.Site)
	}
	if order.To != "" || r.Role == string(api.ReplicaPrimary) {
		r.Site = to.Name
		r.Far.Place = cmp.Or(strings.TrimRight(order.To, "/"), r.Far.Place)
		if err := svc.rejoin(ctx, &r); err != nil {
			return err
		}
	}
	_, err = svc.deps.Store.Update(ctx, r.ID, func(r *records.Replica) error {
		r.Site = to.Name
		r.Bell++
		return nil
	})
	return err
}

// answerRejoin makes this site the standby of an existing replica.
func (svc *Service) answerRejoin(ctx context.Context, from site.Peer, request replicaRequest) (string, error) {
	r, err := svc.newStandby(from, &request)
	if err != nil {
		return "", err
	}
	if known, err := svc.knowsReplica(ctx, r); known || err != nil {
		return r.ID, err
	}
	terms := cmp.Or(request.Rejoin, &rejoinTerms{})
	r.FirstSite = terms.FirstSite
	if err := svc.checkVacant(ctx, r, nil); err != nil {
		// Old copies of the same disks, as after a restore, must not be served beside the primary's. They stay images
		// until this site's administrator releases them, and the first transfer then builds on them.
		own, readErr := svc.points(r).Identities(ctx)
		foreign := func(naa string) bool { return naa == "" || !slices.Contains(terms.Disks, naa) }
		if readErr != nil || len(own) == 0 || slices.ContainsFunc(own, foreign) {
			return "", err
		}
		r.ReplicaState = roles.NewStale(roles.SystemClock{})
		r.Adopted = true // so their release sends nothing
	}
	check := func(others []records.Replica) error { return svc.checkNew(r, others) }
	if err := svc.deps.Store.Add(ctx, r, check); err != nil {
		return "", err
	}
	svc.recordEvent(ctx, r, "create", " was restored by site %s", r.Site)
	return r.ID, nil
}

// knowsReplica reports whether this site has the requested replica already. It refuses to put a new record over points
// that wait for their adoption, which brings their retention and pins.
func (svc *Service) knowsReplica(ctx context.Context, r *records.Replica) (bool, error) {
	old, err := svc.deps.Store.Get(ctx, r.ID)
	switch {
	case err == nil && (old.Site != r.Site || old.Deleting || old.VolumeID != r.VolumeID || old.Folder != r.Folder):
		return true, api.Errorf(api.Exists, "it has replica %s at another location, or with another site", r.Name).
			WithHint("see `lunarctl replica list` there")
	case !errors.Is(err, store.ErrNotFound):
		return true, err
	}
	if _, err := svc.points(r).ReadOrphan(ctx); api.CodeOf(err) != api.NotFound {
		return false, api.Errorf(api.Unavailable, "it has yet to adopt its points of replica %s", r.Name).
			WithHint("see `lunarctl status` there")
	}
	return false, nil
}
