package networks

import (
	"context"
	"net/netip"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/netft/network"
)

// roleName returns a network's role in the API. A network that the cluster does not use has the role client, unless it
// is closed to hosts or exists only inside each node.
func roleName(w *network.Network) string {
	if w.Role == network.RoleNone && !w.NoClients && !w.Local {
		return api.RoleClient
	}
	return w.Role.String()
}

// isClosed reports whether an address is on a network that carries no iSCSI.
func isClosed(networks []network.Network, a netip.Addr) bool {
	w := networkOf(networks, a.Unmap())
	return w != nil && w.NoClients
}

// isClosedPortal is isClosed for a host:port. An advertised name is on no network.
func isClosedPortal(networks []network.Network, portal string) bool {
	at, err := netip.ParseAddrPort(portal)
	return err == nil && isClosed(networks, at.Addr())
}

// servesHostsAt is the node's iscsi.AddressFilter. A member of a cluster refuses all logins until it has read the
// topology, because any of its networks may be closed.
func (svc *Service) servesHostsAt(local netip.Addr) bool {
	topo := svc.topology.Load()
	if topo == nil {
		return !svc.needsTopology.Load()
	}
	return !isClosed(topo.View.Networks, local)
}

// applyAddressFilter also ends the sessions that servesHostsAt rejects.
func (svc *Service) applyAddressFilter() {
	if svc.deps.Front != nil {
		svc.deps.Front.SetAddressFilter(svc.servesHostsAt)
	}
}

// withoutClosed removes the portals on networks that carry no iSCSI.
func (svc *Service) withoutClosed(portals []string) []string {
	topo := svc.topology.Load()
	if topo == nil {
		return portals
	}
	return slices.DeleteFunc(portals, func(portal string) bool { return isClosedPortal(topo.View.Networks, portal) })
}

// Guarded is a Service whose SetNetwork protects the hosts that are logged in.
type Guarded struct {
	*Service
	Sessions func(context.Context) api.Sessions // of the present nodes
	Require  func(ctx context.Context, feature string) error
}

// SetNetwork serves PATCH /v1/networks/{network}. The role none needs Force while hosts are logged in on the network.
func (g Guarded) SetNetwork(ctx context.Context, name string, r api.SetNetwork) (api.Network, error) {
	if r.Role == nil || *r.Role != api.RoleNone || g.deps.DB.InCluster() == "" {
		return g.Service.SetNetwork(ctx, name, r)
	}
	// Until 0.10: a node of 0.8 would go on serving hosts there, and would drop Setting.NoClients.
	if err := g.Require(ctx, api.FeatureRevocation); err != nil {
		return api.Network{}, api.Errorf(api.Refused, "%v", err).
			WithHint("or choose the role %s, which only keeps the cluster off", api.RoleClient)
	}
	if !r.Force {
		topo, err := g.readTopology(ctx)
		if err != nil {
			return api.Network{}, operation.APIError(err)
		}
		if err := checkNoHosts(topo.View.Networks, name, g.Sessions(ctx)); err != nil {
			return api.Network{}, err
		}
	}
	return g.Service.SetNetwork(ctx, name, r)
}

// checkNoHosts refuses a network on which a host may be logged in to a target.
func checkNoHosts(networks []network.Network, name string, all api.Sessions) error {
	for i := range all.Sessions {
		s := &all.Sessions[i]
		at, _ := netip.ParseAddrPort(s.Local) // an invalid address is on no network
		if w := networkOf(networks, at.Addr().Unmap()); w != nil && w.Name == name && s.Target != "" {
			return api.Errorf(api.Refused, "%s is logged in on network %s, at node %s", s.Initiator, name, s.Node).
				WithForceHint(
					"choose the role %s to keep iSCSI there, or use --force to end the sessions", api.RoleClient)
		}
	}
	if len(all.Silent) > 0 {
		return api.Errorf(api.Refused, "node %s does not list its sessions", all.Silent[0]).
			WithForceHint("see `lunarctl cluster status`, or use --force")
	}
	return nil
}
