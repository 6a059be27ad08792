package repair

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
)

// pathRepair, followed by a volume's ID, is the peer route that runs a repair on the coordinator.
// The response has one line of JSON per step.
const pathRepair = "/node/v1/repair/"

// remoteCoordinator returns the volume's coordinator if that is another node and is present.
func (svc *Service) remoteCoordinator(v *volumes.Volume) (records.Member, bool) {
	name := svc.failover.CoordinatorName(v)
	if name == "" || name == svc.name {
		return records.Member{}, false
	}
	peers := svc.peers.Present()
	i := slices.IndexFunc(peers, func(m records.Member) bool { return m.Name == name })
	if i < 0 {
		return records.Member{}, false
	}
	return peers[i], true
}

// RegisterPeerRoutes serves pathRepair.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST "+pathRepair+"{id}", func(w http.ResponseWriter, r *http.Request) {
		var in api.Repair
		v := svc.volumes.ByID(r.PathValue("id"))
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, api.MaxBody)).Decode(&in); err != nil || v == nil {
			svc.peers.Reply(w, nil, api.Errorf(api.Invalid, "node %s cannot repair that volume: %v", svc.name, err))
			return
		}
		lines := json.NewEncoder(w)
		progress := func(s api.RepairStep) error {
			if err := lines.Encode(s); err != nil {
				return err
			}
			return http.NewResponseController(w).Flush()
		}
		last := api.RepairStep{Phase: "done"}
		result, err := svc.repairLocal(r.Context(), v, in, progress)
		if last.Result = &result; err != nil {
			last = api.RepairStep{Phase: "failed"}
			if !errors.As(err, &last.Error) {
				last.Error = api.Errorf(api.Failed, "%v", err)
			}
		}
		_ = progress(last)
	})
}

// repairRemote runs the repair on peer and passes its steps to progress.
func (svc *Service) repairRemote(
	ctx context.Context, peer records.Member, v *volumes.Volume, r api.Repair, progress func(api.RepairStep) error,
) (api.RepairResult, error) {
	resp, err := svc.peers.Stream(ctx, peer, pathRepair+url.PathEscape(v.ID), r)
	if err != nil {
		return api.RepairResult{}, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return api.RepairResult{}, peers.ReadResponse(peer.Name, resp, nil)
	}
	last, err := api.ReadRepair(resp.Body, progress)
	switch {
	case err != nil:
		return api.RepairResult{}, api.Errorf(api.Failed, "node %s did not report the result of the repair: %v",
			peer.Name, err).
			WithHint("`lunarctl log --volume %s` shows the result; the next coordinator finishes an interrupted repair",
				v.Name())
	case last.Error != nil:
		return api.RepairResult{}, last.Error
	}
	return *last.Result, nil
}
