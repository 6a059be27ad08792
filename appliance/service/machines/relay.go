package machines

import (
	"context"
	"encoding/json"
	"errors"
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
	peers.Serve(r.Peers, mux, "POST "+relayPath,
		func(ctx context.Context, in relayedRequest) (json.RawMessage, error) {
			return r.Local.Send(ctx, in.Operation, in.Arguments)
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
	request := relayedRequest{operation, arguments}
	if member, err := p.peers.Member(p.node); err == nil && member.Witness() { // Find knows no witnesses
		return callMember[json.RawMessage](ctx, p.peers, p.node, relayPath, request)
	}
	member, err := p.peers.Find(p.node)
	if err != nil {
		return nil, err
	}
	return peers.Call[json.RawMessage](ctx, p.peers, member, http.MethodPost, relayPath, request)
}

// callMember calls another member, whether or not it has a session with the cluster.
func callMember[Out any](ctx context.Context, c *peers.Client, node, path string, in any) (out Out, _ error) {
	member, err := c.Member(node)
	if err != nil {
		return out, err
	}
	out, err = peers.Call[Out](ctx, c, member, http.MethodPost, path, in)
	if err != nil && !errors.As(err, new(*api.Error)) {
		return out, api.Errorf(api.Unavailable, "no answer from %v", err)
	}
	return out, err
}
