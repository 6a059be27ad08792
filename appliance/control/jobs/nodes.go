package jobs

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
)

var (
	listCall = peers.Route[peers.None, []operation.OwnedJob]{
		Method: http.MethodGet, Path: "/v1/jobs", Timeout: peers.Timeout,
	}
	cancelCall = peers.Route[string, struct{}]{Path: "/v1/jobs/cancel"}
)

// PeerNodes implements Nodes by calls between the nodes, and answers those calls.
type PeerNodes struct {
	Local  *operation.JobList
	Peers  *peers.Client
	Member func(ctx context.Context, name string) (records.Member, error) // finds witnesses too
}

// RegisterPeerRoutes adds the calls of other nodes to mux.
func (p PeerNodes) RegisterPeerRoutes(mux *http.ServeMux) {
	listCall.Serve(p.Peers, mux, func(context.Context, peers.None) ([]operation.OwnedJob, error) {
		return p.Local.Owned(), nil
	})
	cancelCall.Serve(p.Peers, mux, func(_ context.Context, id string) (struct{}, error) {
		return struct{}{}, p.Local.Cancel(id)
	})
}

// Running implements Nodes.
func (p PeerNodes) Running(ctx context.Context) (out []operation.OwnedJob) {
	for _, r := range listCall.OnOthers(ctx, p.Peers, nil) {
		out = append(out, r.Value...)
	}
	return out
}

// RunningOn implements Nodes.
func (p PeerNodes) RunningOn(ctx context.Context, node string) ([]operation.OwnedJob, error) {
	m, err := p.Member(ctx, node)
	if errors.Is(err, store.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	jobs, err := listCall.OnMember(ctx, p.Peers, m, nil)
	present := slices.ContainsFunc(p.Peers.Present(), func(m records.Member) bool { return m.Name == node })
	if !present {
		return jobs, nil
	}
	return jobs, err
}

// Cancel implements Nodes.
func (p PeerNodes) Cancel(ctx context.Context, node, id string) error {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	m, err := p.Member(ctx, node)
	if err == nil {
		_, err = cancelCall.OnMember(ctx, p.Peers, m, id)
	}
	if err != nil && api.CodeOf(err) == api.Failed {
		return api.Errorf(api.Unavailable, "the job's node does not answer: %v", err).WithHint("try again")
	}
	return err
}
