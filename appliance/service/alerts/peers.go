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

// Peer routes.
const (
	pathOutage   = "/node/v1/alerts/outage"   // returns an outageState
	pathProblems = "/node/v1/alerts/problems" // returns Source.LocalProblems
	pathSend     = "/node/v1/alerts/send"     // takes a sendRequest, returns an outcome
)

type sendRequest struct {
	Channel records.AlertChannel `json:"channel"`
	Message api.AlertMessage     `json:"message"`
	Only    []string             `json:"only,omitempty"` // recipients
}

// RegisterPeerRoutes serves pathOutage, pathProblems and pathSend.
func (s *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	mux.HandleFunc("GET "+pathOutage, func(w http.ResponseWriter, _ *http.Request) {
		s.deps.Peers.Reply(w, cmp.Or(s.outage.Load(), &outageState{}), nil)
	})
	mux.HandleFunc("GET "+pathProblems, func(w http.ResponseWriter, r *http.Request) {
		var problems []api.Problem
		if source := s.source.Load(); source != nil {
			problems = grouped((*source).LocalProblems(r.Context()))
		}
		s.deps.Peers.Reply(w, problems, nil)
	})
	peers.Serve(s.deps.Peers, mux, "POST "+pathSend,
		func(ctx context.Context, in sendRequest) (deliveryResult, error) {
			return send(ctx, s.deps.DB.Keyring, in.Channel, in.Message, in.Only...), nil
		})
}

// others returns the other members, including witnesses.
func (s *Service) others() []records.Member {
	all := slices.Clone(s.deps.Membership.Current().Members())
	return slices.DeleteFunc(all, func(m records.Member) bool { return m.Name == s.deps.Node })
}

// PeerProblems implements server.Alerts.
func (s *Service) PeerProblems(ctx context.Context) (out []api.Problem) {
	c := s.deps.Peers
	for _, r := range peers.CallAll[[]api.Problem](ctx, c, c.Present(), peers.Timeout, http.MethodGet, pathProblems, nil) {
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
		r := peers.CallAll[deliveryResult](ctx, s.deps.Peers, others[turn-1:turn], sendLimit+probeLimit, http.MethodPost, pathSend, request)
		if r[0].Err == nil {
			return r[0].Value
		}
	}
	return send(ctx, s.deps.DB.Keyring, request.Channel, request.Message, request.Only...)
}
