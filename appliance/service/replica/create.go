package replica

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/site"
)

// maxGuests bounds the replicas that one other site can make here.
const maxGuests = records.MaxReplicas / 2

// replicaRequest asks a site to become the standby of a new replica. It answers with the replica's ID.
type replicaRequest struct {
	ID         string                `json:"id"`
	Name       string                `json:"name"`
	To         string                `json:"to"`
	Sources    []string              `json:"sources,omitempty"`
	SectorSize int                   `json:"sectorSize"` // Until 0.10: unused, but 0.8 refuses a request without it
	From       records.ReplicaNotice `json:"from"`

	// The standby begins with these, for the time after a failover.
	Rate       int64 `json:"rate,omitempty"`
	NoHooks    bool  `json:"noHooks,omitempty"`
	NoCompress bool  `json:"noCompress,omitempty"`

	Rejoin *rejoinTerms `json:"rejoin,omitempty"` // only at pathRejoin
}

// CreateReplica serves POST /v1/replicas. The other site's record comes first: if this one's is never written, the same
// command takes it up again.
func (svc *Service) CreateReplica(ctx context.Context, order api.CreateReplica) (api.Replica, error) {
	r, err := svc.newPrimary(ctx, &order)
	if err != nil {
		return api.Replica{}, operation.APIError(err)
	}
	all, err := svc.deps.Store.List(ctx)
	if i := slices.IndexFunc(all, named(r.Name)); i >= 0 && isRepeat(r, &all[i]) {
		return svc.Replica(ctx, r.Name)
	}
	check := func(others []records.Replica) error { return svc.checkNew(r, others) }
	if err = cmp.Or(err, check(all)); err == nil {
		r.ID, err = svc.requestStandby(ctx, r, nil)
	}
	if err == nil {
		err = svc.deps.Store.Add(ctx, r, check)
	}
	if err != nil {
		return api.Replica{}, operation.APIError(err)
	}
	svc.recordEvent(ctx, r, "create", " was created: it replicates to %s at site %s every %v",
		r.Far.Place, r.Site, r.Every)
	return svc.describe(r), nil
}

func (svc *Service) newPrimary(ctx context.Context, order *api.CreateReplica) (*records.Replica, error) {
	if svc.deps.Witness {
		return nil, errWitness
	}
	r := &records.Replica{
		ID: store.NewID(), Name: order.Name, Site: order.Site, ReplicaState: roles.NewPrimary(roles.SystemClock{}),
		ReplicaSettings: records.ReplicaSettings{
			Every: cmp.Or(time.Duration(order.EveryNS), defaultEvery), Keep: cmp.Or(order.Keep, roles.DefaultPrimaryKeep),
			Rate: order.Rate, NoHooks: order.NoHooks, NoCompress: order.NoCompress, Paused: order.Paused,
			Strict: order.Strict,
		},
	}
	r.Far = records.ReplicaNotice{Place: strings.TrimRight(order.To, "/"), Every: r.Every}
	if err := cmp.Or(checkName(r.Name), cleanSettings(&r.ReplicaSettings), checkNotice(r.Far)); err != nil {
		return nil, err
	}
	if len(order.Sources) == 0 {
		return nil, api.Errorf(api.Invalid, "a replica needs a volume, or folders and images on one volume")
	}
	to, err := svc.deps.Sites.Lookup(ctx, r.Site)
	if err != nil {
		return nil, err
	}
	r.SiteKey = to.Key
	if order.Keep == "" {
		r.StandbyKeep = standbyKeep(to)
	}
	volume, _, _ := strings.Cut(order.Sources[0], "/")
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return nil, err
	}
	r.VolumeID = v.ID
	sources, err := svc.parseSources(ctx, r, order.Sources)
	if err == nil {
		err = setSources(r, sources)
	}
	if err != nil {
		return nil, err
	}
	if err := svc.points(r).CheckVolume(); err != nil {
		return nil, err
	}
	svc.recordHome(r)
	return r, nil
}

func standbyKeep(of site.Peer) string { return cmp.Or(of.Keep, roles.DefaultStandbyKeep) }

// isRepeat reports whether the command that asks for r has made old.
func isRepeat(r, old *records.Replica) bool {
	return !old.Guest && !old.Deleting && old.Role == r.Role && old.Site == r.Site && old.VolumeID == r.VolumeID &&
		old.Far.Place == r.Far.Place && old.ReplicaSettings == r.ReplicaSettings && slices.Equal(old.Sources, r.Sources)
}

func (svc *Service) checkNew(r *records.Replica, others []records.Replica) error {
	if slices.ContainsFunc(others, named(r.Name)) {
		return api.Errorf(api.Exists, "another replica named %s already exists", r.Name).
			WithHint("choose another name, or delete the existing replica: lunarctl replica delete %s", r.Name)
	}
	guests := 0
	for i := range others {
		if others[i].Guest && others[i].Site == r.Site {
			guests++
		}
	}
	if len(others) >= records.MaxReplicas || r.Guest && guests >= maxGuests {
		return api.Errorf(api.Full,
			"a cluster can have at most %d replicas, of which any one remote site may create %d",
			records.MaxReplicas, maxGuests)
	}
	return svc.checkApart(r, others)
}

// requestStandby returns the ID under which the other site has the replica. rejoin is nil for a new replica.
func (svc *Service) requestStandby(ctx context.Context, r *records.Replica, rejoin *rejoinTerms) (string, error) {
	sectorSize, err := svc.points(r).SectorSize()
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, shortCallLimit)
	defer cancel()
	link, err := svc.deps.Sites.Connect(ctx, r.Site, "")
	if err != nil {
		return "", err
	}
	defer link.Close()
	path := pathCreate
	if rejoin != nil {
		path = pathRejoin
	}
	id, err := site.Call[string](ctx, link, path, replicaRequest{
		ID: r.ID, Name: r.Name, To: r.Far.Place, Sources: r.Sources, SectorSize: sectorSize, From: svc.notice(r),
		Rate: r.Rate, NoHooks: r.NoHooks, NoCompress: r.NoCompress, Rejoin: rejoin,
	})
	if err == nil && !validID.MatchString(id) {
		err = api.Errorf(api.Failed, "site %s returned an invalid ID", r.Site)
	}
	return id, err
}

// answerCreate makes this site the standby of another's new replica.
func (svc *Service) answerCreate(ctx context.Context, from site.Peer, request replicaRequest) (string, error) {
	r, err := svc.newStandby(from, &request)
	if err != nil {
		return "", err
	}
	all, err := svc.deps.Store.List(ctx)
	if i := slices.IndexFunc(all, named(r.Name)); i >= 0 && isUnused(r, &all[i]) {
		return all[i].ID, nil
	}
	if err = cmp.Or(err, svc.checkNew(r, all)); err == nil {
		err = svc.checkVacant(ctx, r, nil)
	}
	if err == nil {
		err = svc.deps.Store.Add(ctx, r, func(others []records.Replica) error { return svc.checkNew(r, others) })
	}
	if err != nil {
		return "", err
	}
	svc.recordEvent(ctx, r, "create", " was created by site %s", r.Site)
	return r.ID, nil
}

// isUnused reports whether an earlier request like that for r has made old, which has heard of no primary since.
func isUnused(r, old *records.Replica) bool {
	return old.Guest && !old.Deleting && old.Site == r.Site && old.VolumeID == r.VolumeID && old.Folder == r.Folder &&
		slices.Equal(old.Sources, r.Sources) && old.Role == r.Role && old.Head == r.Head && len(old.Points) == 0
}

func (svc *Service) newStandby(from site.Peer, request *replicaRequest) (*records.Replica, error) {
	volume, folder, _ := strings.Cut(request.To, "/")
	r := &records.Replica{
		ID: request.ID, Name: request.Name, Site: from.Name, Guest: true, Folder: folder, Far: request.From,
		SiteKey:      from.Key,
		ReplicaState: roles.NewStandby(), ReplicaSettings: records.ReplicaSettings{
			Every: request.From.Every, Keep: standbyKeep(from),
			Rate: request.Rate, NoHooks: request.NoHooks, NoCompress: request.NoCompress,
		},
	}
	if !validID.MatchString(r.ID) {
		return nil, api.Errorf(api.Invalid, "the request has an invalid ID")
	}
	err := cmp.Or(checkName(r.Name), checkNotice(r.Far), cleanSettings(&r.ReplicaSettings), setSources(r, request.Sources))
	for _, area := range areasOf(r) { // before anything that tells what exists here
		err = cmp.Or(err, from.CheckAllowed(volume, area))
	}
	if err != nil {
		return nil, err
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return nil, err
	}
	r.VolumeID = v.ID
	return r, svc.points(r).CheckVolume()
}
