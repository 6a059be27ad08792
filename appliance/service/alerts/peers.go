package alerts

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/problemkind"
)

// The calls between nodes.
var (
	outageCall = peers.Route[peers.None, outageState]{
		Method: http.MethodGet, Path: "/node/v1/alerts/outage", Timeout: probeLimit,
	}
	problemsCall = peers.Route[peers.None, []api.Problem]{
		Method: http.MethodGet, Path: "/node/v1/alerts/problems", Timeout: peers.Timeout,
	}
	sendCall = peers.Route[sendRequest, deliveryResult]{Path: "/node/v1/alerts/send", Timeout: sendLimit + probeLimit}
)

type sendRequest struct {
	Channel records.AlertChannel `json:"channel"`
	Message api.AlertMessage     `json:"message"`
	Only    []string             `json:"only,omitempty"` // recipients
}

// RegisterPeerRoutes serves the calls about alerts.
func (s *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	outageCall.Serve(s.deps.Peers, mux, func(context.Context, peers.None) (outageState, error) {
		return *cmp.Or(s.outage.Load(), &outageState{}), nil
	})
	problemsCall.Serve(s.deps.Peers, mux, func(ctx context.Context, _ peers.None) (problems []api.Problem, _ error) {
		if source := s.source.Load(); source != nil {
			problems = grouped((*source).LocalProblems(ctx))
		}
		return problems, nil
	})
	sendCall.Serve(s.deps.Peers, mux, func(ctx context.Context, in sendRequest) (deliveryResult, error) {
		return send(ctx, s.deps.DB.Keyring, in.Channel, in.Message, in.Only...), nil
	})
}

// others returns the other members, including witnesses.
func (s *Service) others() []records.Member {
	all := slices.Clone(s.deps.Membership.Current().Members())
	return slices.DeleteFunc(all, func(m records.Member) bool { return m.Name == s.deps.Node })
}

// PeerProblems implements health.Alerts.
func (s *Service) PeerProblems(ctx context.Context) (out []api.Problem) {
	for _, r := range problemsCall.OnOthers(ctx, s.deps.Peers, nil) {
		for _, p := range r.Value {
			// A problem of the peer itself already names the peer, and is equally bad wherever it is shown.
			if !strings.HasPrefix(p.Key, "node/"+r.Peer.Name+"/") {
				p.Health, p.Text = api.HealthWarning, fmt.Sprintf("on node %s %s", r.Peer.Name, p.Text)
			}
			out = append(out, problemkind.Complete(p))
		}
	}
	return out
}

// deliver makes one attempt. After a failure the members take turns, since only this node may lack
// a route to the receiver.
func (s *Service) deliver(ctx context.Context, d *deliveryAttempt) {
	d.run(func(m api.AlertMessage, only []string, failures int) deliveryResult {
		m = addressed(m, s.deps.DB.InCluster(), s.deps.Node)
		out := s.sendInTurn(ctx, sendRequest{d.channel, m, only}, failures)
		logOutcome(s.deps.Log, d.channel, out)
		return out
	})
}

func (s *Service) sendInTurn(ctx context.Context, request sendRequest, failures int) deliveryResult {
	others := s.others()
	if turn := failures % (len(others) + 1); turn > 0 {
		if out, err := sendCall.OnMember(ctx, s.deps.Peers, others[turn-1], request); err == nil {
			return out
		}
	}
	return send(ctx, s.deps.DB.Keyring, request.Channel, request.Message, request.Only...)
}
