package replica

import (
	"context"
	"errors"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/site"
)

// The routes for other sites.
const (
	pathCreate  = "/replica/create"
	pathRejoin  = "/replica/rejoin"
	pathLocate  = "/replica/locate"
	pathHello   = "/replica/hello"
	pathOffer   = "/replica/offer"
	pathCommit  = "/replica/commit"
	pathYield   = "/replica/yield"
	pathCompare = "/replica/compare"
	pathBatches = "/replica/batches/" // ID/SESSION
)

// replicaCall is a message about one replica.
type replicaCall[T any] struct {
	ID   string `json:"id"`
	Body T      `json:"body"`
}

// replicaLocation answers the other site's ReplicaNotice.
type replicaLocation struct {
	records.ReplicaNotice
	Coordinator string `json:"coordinator,omitempty"` // the best node to talk to
}

func (svc *Service) mountAnswers() {
	site.HandleCall(svc.deps.Sites, pathCreate, svc.answerCreate)
	site.HandleCall(svc.deps.Sites, pathRejoin, svc.answerRejoin)
	site.HandleCall(svc.deps.Sites, pathStandings, svc.answerStandings)
	answer(svc, pathLocate, svc.answerLocate)
	answer(svc, pathHello, byEngine(svc, (*roles.Engine).Hello))
	answer(svc, pathOffer, byEngine(svc, (*roles.Engine).Offer))
	svc.deps.Sites.AllowLarge(pathOffer) // the manifest, and the plan
	answer(svc, pathCommit, byEngine(svc, (*roles.Engine).Commit))
	answer(svc, pathYield, byEngine(svc, (*roles.Engine).Yield))
	answer(svc, pathCompare, byEngine(svc, (*roles.Engine).Compare))
	svc.deps.Sites.Handle("POST "+pathBatches+"{id}/{session}", svc.answerBatch)
}

// answerFunc answers a site's message about a replica that it shares with this one.
type answerFunc[In, Out any] func(ctx context.Context, r *records.Replica, in In) (Out, error)

// answer mounts a route. Another site's replica looks to the caller like one that does not exist.
func answer[In, Out any](svc *Service, path string, do answerFunc[In, Out]) {
	site.HandleCall(svc.deps.Sites, path, func(ctx context.Context, from site.Peer, call replicaCall[In]) (Out, error) {
		var none Out
		if !validID.MatchString(call.ID) {
			return none, errNotShared
		}
		r, err := svc.deps.Store.Get(ctx, call.ID)
		switch {
		case errors.Is(err, store.ErrNotFound), err == nil && (r.Site != from.Name || r.Deleting):
			return none, errNotShared
		case err != nil:
			return none, err
		}
		if err := svc.runner.paceOf(r.ID).calls.Wait(ctx); err != nil {
			return none, err
		}
		return do(ctx, &r, call.Body)
	})
}

// errNotShared has no hint, since the remedy is at the site that reads it.
//
// Until 0.10: sites of 0.8 know it by these words.
var errNotShared = api.Errorf(api.NotFound, "it has no such replica, or has it with a site of another name").
	WithReason(api.ReplicaUnknown)

func byEngine[In, Out any](svc *Service, do func(*roles.Engine, context.Context, In) (Out, error)) answerFunc[In, Out] {
	return func(ctx context.Context, r *records.Replica, in In) (Out, error) {
		ctx, end, err := svc.deps.Failover.Work.Begin(ctx, r.VolumeID)
		if err != nil {
			var none Out
			return none, err
		}
		defer end()
		defer svc.deps.Volumes.ByID(r.VolumeID).ReportProgress(ctx)()
		return do(svc.engine(r, nil), ctx, in)
	}
}

func (svc *Service) answerLocate(
	ctx context.Context, r *records.Replica, far records.ReplicaNotice,
) (replicaLocation, error) {
	return replicaLocation{svc.notice(r), svc.coordinator(r)}, svc.hear(ctx, r, far)
}

func (svc *Service) answerBatch(w http.ResponseWriter, request *http.Request, from site.Peer) {
	receiver, err := svc.runner.sessions.receiver(from.Name, request.PathValue("id"), request.PathValue("session"))
	if err == nil {
		err = receiver.Serve(w, request)
	}
	if err != nil {
		site.Refuse(w, err)
	}
}
