package repair

import (
	"context"
	"errors"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/internal/oldwording"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
)

// repairCall runs a repair of the volume with that ID. It waits for no takeover, because a damaged volume may never get
// a coordinator.
var repairCall = peers.Stream[peers.ByID[api.Repair], api.RepairStep]{
	Path: "/node/v1/repair/{id}",
	Last: func(s api.RepairStep) bool { return s.Result != nil || s.Error != nil },
}

// RegisterPeerRoutes serves repairCall.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	repairCall.Serve(svc.deps.Peers, mux, svc.serveRepair)
}

func (svc *Service) serveRepair(
	ctx context.Context, in peers.ByID[api.Repair], progress func(api.RepairStep) error,
) (last api.RepairStep, _ error) {
	v := svc.deps.Volumes.ByID(in.ID)
	if v == nil {
		return last, api.Errorf(api.Invalid, "node %s does not know the volume", svc.deps.Node)
	}
	if peers.Caller(ctx) == svc.deps.Node { // another node calls only the coordinator
		if err := svc.checkCanRunHere(ctx, v, in.Body); err != nil {
			return last, err
		}
	}
	result, err := svc.repairLocal(ctx, v, in.Body, progress)
	if failed, ok := errors.AsType[*api.Error](operation.APIError(err)); ok {
		return api.RepairStep{Phase: "failed", Error: failed}, nil
	}
	return api.RepairStep{Phase: "done", Result: &result}, nil
}

// callRepair runs the repair on the volume's coordinator, or here if there is none, and passes its steps to progress.
func (svc *Service) callRepair(
	ctx context.Context, v *volumes.Volume, r api.Repair, progress func(api.RepairStep) error,
) (api.RepairResult, error) {
	in := peers.ByID[api.Repair]{ID: v.ID, Body: r}
	last, err := repairCall.OnCoordinator(ctx, svc.deps.Peers, svc.deps.Failover.Locator(v), in, progress)
	switch failed, _ := errors.AsType[*peers.NoAnswerError](err); {
	case failed != nil && errors.Is(err, peers.ErrInterrupted):
		return api.RepairResult{}, api.Errorf(api.Failed, "node %s did not report the result of the repair: %v",
			failed.Node, err).
			WithHint("`lunarctl log --volume %s` shows the result; the next coordinator finishes an interrupted repair",
				v.Name())
	case err != nil:
		return api.RepairResult{}, err
	case last.Error != nil:
		oldwording.CompleteError(last.Error) // Until 0.10: 0.8 sends no reason.
		return api.RepairResult{}, last.Error
	}
	return *last.Result, nil
}
