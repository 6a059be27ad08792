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

const (
	listPath   = "/v1/jobs"
	cancelPath = "/v1/jobs/cancel"
)

// PeerNodes implements Nodes by calls between the nodes, and answers those calls.
type PeerNodes struct {
	Local  *operation.JobList
	Peers  *peers.Client
	Member func(ctx context.Context, name string) (records.Member, error) // finds witnesses too
}

// RegisterPeerRoutes adds the calls of other nodes to mux.
func (p PeerNodes) RegisterPeerRoutes(mux *http.ServeMux) {
	mux.HandleFunc("GET "+listPath, func(w http.ResponseWriter, _ *http.Request) {
		p.Peers.Reply(w, p.Local.Owned(), nil)
	})
	peers.Serve(p.Peers, mux, "POST "+cancelPath, func(_ context.Context, id string) (struct{}, error) {
		return struct{}{}, p.Local.Cancel(id)
	})
}

// Running implements Nodes.
func (p PeerNodes) Running(ctx context.Context) (out []operation.OwnedJob) {
	for _, r := range peers.CallAll[[]operation.OwnedJob](ctx, p.Peers, p.Peers.Present(), peers.Timeout, http.MethodGet, listPath, nil) {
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
	ctx, cancel := context.WithTimeout(ctx, peers.Timeout)
	defer cancel()
	jobs, err := peers.Call[[]operation.OwnedJob](ctx, p.Peers, m, http.MethodGet, listPath, nil)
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
		_, err = peers.Call[struct{}](ctx, p.Peers, m, http.MethodPost, cancelPath, id)
	}
	if err != nil && api.CodeOf(err) == api.Failed {
		return api.Errorf(api.Unavailable, "the job's node does not answer: %v", err).WithHint("try again")
	}
	return err
}
