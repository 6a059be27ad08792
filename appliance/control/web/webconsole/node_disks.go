package webconsole

import (
	"context"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
)

// disksCall lists the callee's disks.
var disksCall = peers.Route[struct{}, []api.Disk]{Path: "/node/v1/disks"}

// NodeDisks lists the disks of any node that is up.
type NodeDisks struct {
	Console *Service
	Peers   *peers.Client
}

// NodeDisks implements server.NodeDisks.
func (n NodeDisks) NodeDisks(ctx context.Context, node string) ([]api.Disk, error) {
	return disksCall.On(ctx, n.Peers, node, struct{}{})
}

// RegisterPeerRoutes lets the other nodes list this node's disks.
func (n NodeDisks) RegisterPeerRoutes(mux *http.ServeMux) {
	disksCall.Serve(n.Peers, mux, func(ctx context.Context, _ struct{}) ([]api.Disk, error) {
		return n.Console.Disks(ctx)
	})
}
