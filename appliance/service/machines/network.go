package machines

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/machine/netconfig"
)

// NodeNetworks implements server.NodeNetworks.
type NodeNetworks struct {
	Relay           *Relay
	ClusterNetworks func(context.Context) (api.Networks, error)
}

// NodeNetwork returns a node's network settings and links.
func (n NodeNetworks) NodeNetwork(ctx context.Context, node string) (api.NodeNetwork, error) {
	return netconfig.Show.Call(ctx, n.Relay.To(node), struct{}{})
}

// ChangeNodeNetwork starts a change. A forced change needs no quorum, since it may be the repair of the network.
func (n NodeNetworks) ChangeNodeNetwork(
	ctx context.Context, node string, r api.ChangeNodeNetwork,
) (api.NodeNetwork, error) {
	request := netconfig.Request{ChangeNodeNetwork: r}
	if !r.Force {
		all, err := n.ClusterNetworks(ctx)
		if err != nil {
			return api.NodeNetwork{}, api.Errorf(api.Refused,
				"the interfaces that the cluster uses are unknown: %v", err).
				WithForceHint("use --force to change the network without this check")
		}
		request.ClusterInterfaces = clusterInterfaces(all.Networks, node)
	}
	return netconfig.Change.Call(ctx, n.Relay.To(node), request)
}

// clusterInterfaces returns the interfaces that connect a node to other nodes.
func clusterInterfaces(networks []api.Network, node string) (names []string) {
	for _, network := range networks {
		shared := slices.ContainsFunc(network.Members, func(m api.NetworkMember) bool { return m.Node != node })
		for _, m := range network.Members {
			if m.Node == node && shared && network.CarriesCluster() {
				names = append(names, m.Interface)
			}
		}
	}
	return names
}

// ConfirmNodeNetwork makes a pending change permanent.
func (n NodeNetworks) ConfirmNodeNetwork(ctx context.Context, node, id string) error {
	_, err := netconfig.Confirm.Call(ctx, n.Relay.To(node), id)
	return err
}

// RollBackNodeNetwork ends a pending change.
func (n NodeNetworks) RollBackNodeNetwork(ctx context.Context, node, id string) error {
	_, err := netconfig.RollBack.Call(ctx, n.Relay.To(node), id)
	return err
}
