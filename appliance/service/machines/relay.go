package machines

import (
	"context"
	"encoding/json"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/machine/agent"
	"lunar/appliance/node/peers"
)

const relayPath = "/node/v1/machine"

type relayedRequest struct {
	Operation string          `json:"operation"`
	Arguments json.RawMessage `json:"arguments"`
}

// Relay reaches the machine agent of each node.
type Relay struct {
	Node  string // this node's name
	Local agent.Client
	Peers *peers.Client
}

// To returns the transport to a node's agent. This node's agent is reachable even without quorum.
func (r *Relay) To(node string) agent.Transport {
	if node == r.Node {
		return r.Local
	}
	return peerAgent{r.Peers, node}
}

// RegisterPeerRoutes lets the other nodes reach this node's agent.
func (r *Relay) RegisterPeerRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST "+relayPath, func(w http.ResponseWriter, request *http.Request) {
		peers.Handle(r.Peers, w, request, func(ctx context.Context, in relayedRequest) (json.RawMessage, error) {
			return r.Local.Send(ctx, in.Operation, in.Arguments)
		})
	})
}

type peerAgent struct {
	peers *peers.Client
	node  string
}

// Send implements agent.Transport.
func (p peerAgent) Send(ctx context.Context, operation string, arguments json.RawMessage) (json.RawMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, agent.Timeout)
	defer cancel()
	member, err := p.peers.Find(p.node)
	if err != nil {
		return nil, err
	}
	if err := p.peers.RequireOf(ctx, member, api.FeatureMachineManagement); err != nil {
		return nil, err
	}
	request := relayedRequest{operation, arguments}
	return peers.Call[json.RawMessage](ctx, p.peers, member, http.MethodPost, relayPath, request)
}
