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

// relayCall passes a request to the callee's machine agent.
var relayCall = peers.Route[relayedRequest, json.RawMessage]{Path: "/node/v1/machine"}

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
	relayCall.Serve(r.Peers, mux, func(ctx context.Context, in relayedRequest) (json.RawMessage, error) {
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
		return callMember(ctx, p.peers, p.node, relayCall, request)
	}
	return relayCall.On(ctx, p.peers, p.node, request)
}

// callMember calls any member, whether or not it has a session with the cluster.
func callMember[In, Out any](
	ctx context.Context, c *peers.Client, node string, route peers.Route[In, Out], in In,
) (out Out, err error) {
	member := c.Self()
	if node != member.Name {
		if member, err = c.Member(node); err != nil {
			return out, err
		}
	}
	out, err = route.OnMember(ctx, c, member, in)
	if errors.As(err, new(*peers.NoAnswerError)) {
		return out, api.Errorf(api.Unavailable, "no answer from %v", err)
	}
	return out, err
}
