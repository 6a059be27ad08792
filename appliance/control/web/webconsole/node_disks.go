package webconsole

import (
	"context"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
)

// pathDisks is the peer route that lists the callee's disks.
const pathDisks = "/node/v1/disks"

// NodeDisks lists the disks of any node that is up.
type NodeDisks struct {
	Console *Service
	Peers   *peers.Client
}

// NodeDisks implements server.NodeDisks.
func (n NodeDisks) NodeDisks(ctx context.Context, node string) ([]api.Disk, error) {
	if node == n.Console.name {
		return n.Console.Disks(ctx)
	}
	member, err := n.Peers.Find(node)
	if err != nil {
		return nil, err
	}
	return peers.Call[[]api.Disk](ctx, n.Peers, member, http.MethodPost, pathDisks, struct{}{})
}

// RegisterPeerRoutes lets the other nodes list this node's disks.
func (n NodeDisks) RegisterPeerRoutes(mux *http.ServeMux) {
	peers.Serve(n.Peers, mux, "POST "+pathDisks, func(ctx context.Context, _ struct{}) ([]api.Disk, error) {
		return n.Console.Disks(ctx)
	})
}
