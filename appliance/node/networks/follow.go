package networks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
	"lunar/netft"
	"lunar/netft/network"
)

// This node publishes its interfaces at most once per publishPause, even if a link flaps, and waits
// for publishRetry after a failure.
const (
	publishPause = time.Second
	publishRetry = 5 * time.Second
)

// Topology holds the network settings and the nodes' interfaces from the database.
type Topology struct {
	settings []network.Setting
	revision int64 // of the settings
	nodes    []network.Node
	View     network.View // derived from the above, the same on every node
}

// decodeTopology decodes the settings and the interfaces. A node whose interfaces cannot be decoded
// gets none.
func decodeTopology(members []records.Member, n members.NetworkRecords) (*Topology, error) {
	topo := &Topology{revision: n.Revision}
	if len(n.Settings) > 0 {
		if err := json.Unmarshal(n.Settings, &topo.settings); err != nil {
			return nil, fmt.Errorf("the settings of networks: %w", err)
		}
	}
	for _, m := range members {
		node := network.Node{Number: m.Number, Name: m.Name}
		if text := n.Interfaces[m.Name]; len(text) > 0 && json.Unmarshal(text, &node.Interfaces) != nil {
			node.Interfaces = nil
		}
		topo.nodes = append(topo.nodes, node)
	}
	topo.View = network.Group(topo.nodes, topo.settings)
	return topo, nil
}

// Follow watches the network records, applies them to netft, and stores the names of new networks.
func (svc *Service) Follow(ctx context.Context, m *lease.Membership) error {
	return svc.deps.DB.WatchNetworks(ctx, func(n members.NetworkRecords) error {
		members := svc.applyNetworks(m.Members, n)
		if len(members) == 0 {
			return nil // the watch of the members will call Refresh
		}
		return svc.storeNewNetworks(ctx, members, n)
	})
}

// applyNetworks configures netft with the current members and the newest network records, and
// returns the members. Two watches call it, so it reads the members under the lock and ignores
// older records. Stale data would remove a node that has just joined, and cut it off from the
// database.
func (svc *Service) applyNetworks(currentMembers func() []records.Member, n members.NetworkRecords) []records.Member {
	f := svc.deps.Fabric
	f.configMu.Lock()
	defer f.configMu.Unlock()
	if n.Read >= f.latest.Read {
		f.latest = n
	}
	members := currentMembers()
	if len(members) > 0 {
		svc.configureFabric(members, f.latest)
	}
	return members
}

// configureFabric passes the settings and peers to netft. It does not wait for the database.
func (svc *Service) configureFabric(nodes []records.Member, networks members.NetworkRecords) {
	topo, err := decodeTopology(nodes, networks)
	if err != nil {
		svc.deps.Log.Error("cannot decode the network configuration; keeping the current settings", "error", err)
		return
	}
	svc.topology.Store(topo)
	svc.applyAddressFilter()
	running := svc.deps.Fabric.Running()
	if running == nil {
		return
	}
	var peers []members.NetworkPeer
	for _, m := range nodes {
		if m.Name != svc.deps.Node {
			peers = append(peers, members.NetworkPeer{
				Name: m.Name, Number: m.Number, Address: m.Address, Interfaces: networks.Interfaces[m.Name],
			})
		}
	}
	running.SetSettings(topo.settings)
	if err := running.SetPeers(peersOf(peers, svc.deps.DB.Family() != members.FamilyManual)); err != nil {
		svc.deps.Log.Warn("cannot monitor all nodes with heartbeats", "error", err)
	}
	svc.publishPortals()
}

// storeNewNetworks stores the names and subnets of new networks. All nodes compute the same result,
// and the first write wins.
func (svc *Service) storeNewNetworks(ctx context.Context, members []records.Member, networks members.NetworkRecords) error {
	topo, err := decodeTopology(members, networks)
	if err != nil || slices.EqualFunc(topo.settings, topo.View.Settings, network.Setting.Equal) {
		return nil //nolint:nilerr // logged by configureFabric
	}
	err = svc.storeSettings(ctx, topo.revision, topo.View.Settings)
	if errors.Is(err, store.ErrConflict) {
		return nil // the watch will deliver the other write
	}
	return err
}

func (svc *Service) storeSettings(ctx context.Context, revision int64, settings []network.Setting) error {
	text, err := json.Marshal(settings)
	if err != nil {
		return err
	}
	return svc.deps.DB.StoreNetworks(ctx, revision, text)
}

// Refresh reads the network records and applies them, after a change of the members. A starting member calls it
// before it opens its portals.
func (svc *Service) Refresh(ctx context.Context, m *lease.Membership) {
	svc.needsTopology.Store(true)
	n, err := svc.deps.DB.Networks(ctx)
	if err != nil {
		svc.deps.Log.Warn("cannot read the nodes' interfaces yet", "error", err)
		return
	}
	members := svc.applyNetworks(m.Members, n)
	if err := svc.storeNewNetworks(ctx, members, n); err != nil {
		svc.deps.Log.Warn("the networks' names were not stored", "error", err)
	}
}

// PublishInterfaces stores this node's interfaces in the database whenever they change, until ctx
// ends.
func (svc *Service) PublishInterfaces(ctx context.Context) {
	f := svc.deps.Fabric
	for {
		select {
		case <-f.changed:
		case <-ctx.Done():
			return
		}
		wait := publishPause
		if err := svc.publish(ctx); err != nil {
			if ctx.Err() == nil {
				svc.deps.Log.Warn("cannot publish this node's interfaces to the other nodes", "error", err)
			}
			wait = publishRetry
			f.kick()
		}
		if clock.Sleep(ctx, wait) != nil {
			return
		}
	}
}

func (svc *Service) publish(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	interfaces, err := svc.deps.Fabric.Interfaces(ctx)
	if err != nil {
		return err
	}
	return svc.deps.DB.PublishInterfaces(ctx, interfaces)
}

// publishPortals updates the portals that other nodes advertise to initiators for this node.
func (svc *Service) publishPortals() {
	m := svc.deps.Membership.Current()
	if m == nil {
		return
	}
	select {
	case <-m.Ready():
		m.Session.SetPortals(svc.PortalAddresses())
	default: // the session publishes them when it starts
	}
}

// PortalAddresses returns the portals that other nodes advertise for this node. A wildcard expands
// to the cluster address if that was set by hand, and otherwise to this node's addresses on the
// client networks.
func (svc *Service) PortalAddresses() []string {
	if len(svc.deps.Advertised) > 0 {
		return svc.withoutClosed(slices.Clone(svc.deps.Advertised))
	}
	var out []string
	for _, a := range svc.deps.Portals {
		host, port, err := net.SplitHostPort(a.String())
		if ip := net.ParseIP(host); err != nil || ip == nil || !ip.IsUnspecified() {
			out = append(out, a.String())
			continue
		}
		for _, address := range svc.addressesForClients() {
			if a := net.JoinHostPort(address, port); !slices.Contains(out, a) {
				out = append(out, a)
			}
		}
	}
	return svc.withoutClosed(out)
}

func (svc *Service) addressesForClients() []string {
	if svc.deps.DB.Family() == members.FamilyManual {
		if address := svc.deps.DB.Address(); address != "" {
			return []string{address}
		}
		return nil
	}
	topo := svc.topology.Load()
	if topo == nil {
		return nil
	}
	var out []string
	for _, a := range clientAddresses(topo.View.Networks, svc.deps.DB.Number()) {
		out = append(out, a.String())
	}
	return out
}

// clientAddresses returns a node's addresses on the client networks.
func clientAddresses(networks []network.Network, number uint16) []netip.Addr {
	var out []netip.Addr
	for _, n := range networks {
		m, ok := n.Member(number)
		if !ok || !isForClients(networks, &n) {
			continue
		}
		for _, p := range m.Interface.Addresses {
			if a := p.Addr(); !a.IsLinkLocalUnicast() {
				out = append(out, a)
			}
		}
	}
	return out
}

// Running returns netft, or nil while no heartbeats are sent.
func (svc *Service) Running() *netft.Fabric { return svc.deps.Fabric.Running() }
