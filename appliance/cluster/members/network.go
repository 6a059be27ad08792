package members

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// AddressFamily is the kind of cluster address that the nodes have.
type AddressFamily string

// The address families.
const (
	FamilyManual AddressFamily = ""     // each node has its cluster.address
	FamilyIPv6   AddressFamily = "ipv6" // the cluster assigns addresses
	FamilyIPv4   AddressFamily = "ipv4"
)

// HeartbeatKeyBytes is the length of the key that authenticates heartbeats.
const HeartbeatKeyBytes = 16

// Network connects the node to the others. It owns the address that the cluster assigns to the
// node, and reaches the other nodes' addresses over any working network. Except for Address, its
// methods are called one at a time.
type Network interface {
	// Address returns the cluster address for a node number, or the zero Addr if there is none.
	Address(cluster string, number uint16, family AddressFamily) netip.Addr
	// IPv6 reports whether this machine can have an IPv6 address.
	IPv6() bool
	// Family returns the kind of address that all networks of this machine can carry.
	Family(ctx context.Context) (AddressFamily, error)
	// CheckIPv6 returns an error if IPv6 is missing on all networks between a joining node and a
	// member. Unlike the other methods it may be called at any time.
	CheckIPv6(joining NetworkPeer, members []NetworkPeer, settings json.RawMessage) error
	// Interfaces describes this machine's interfaces in JSON, for the Network of other nodes.
	Interfaces(ctx context.Context) (json.RawMessage, error)
	// Up configures the address and starts looking for the peers. If s names none, it uses those
	// saved in the state directory. Down is called before any further Up.
	Up(ctx context.Context, s NetworkStart) error
	// Down removes the address. It does nothing if the network is not up.
	Down() error
}

// NetworkStart holds the arguments of Network.Up.
type NetworkStart struct {
	Node    string
	Number  uint16
	Address netip.Addr // zero if the address is configured manually
	Key     [HeartbeatKeyBytes]byte
	Peers   []NetworkPeer // the other members; nil: not known yet
}

// NetworkPeer describes another node to a Network.
type NetworkPeer struct {
	Name       string          `json:"name"`
	Number     uint16          `json:"number"`
	Address    string          `json:"address"`
	Interfaces json.RawMessage `json:"interfaces,omitempty"`
}

// NetworkRecords holds the stored network settings and interfaces. Their JSON is opaque to this
// package.
type NetworkRecords struct {
	Settings   json.RawMessage            // nil: none were stored
	Revision   int64                      // of Settings, for StoreNetworks
	Read       int64                      // database revision of this read
	Interfaces map[string]json.RawMessage // by node
}

// maxNetworkBytes bounds one node's interfaces, and the settings.
const maxNetworkBytes = 64 << 10

func checkNetwork(description json.RawMessage) error {
	if len(description) > maxNetworkBytes || !json.Valid(description) {
		return fmt.Errorf("%w: %d bytes; it must be JSON of at most %d bytes",
			ErrNetwork, len(description), maxNetworkBytes)
	}
	return nil
}

// Networks reads the settings of networks and the nodes' interfaces.
func (reg *Registry) Networks(ctx context.Context) (NetworkRecords, error) {
	out := NetworkRecords{Interfaces: map[string]json.RawMessage{}}
	stored, read, err := store.List[json.RawMessage](ctx, reg.kv, store.NetworkKeys)
	if err != nil {
		return out, fmt.Errorf("cluster: networks: %w", err)
	}
	out.Read = read
	for i := range stored {
		r := &stored[i]
		if r.Key == store.NetworkSettingsKey {
			out.Settings, out.Revision = r.Value, r.Revision
		} else if len(r.Key) > len(store.InterfaceKeys) {
			out.Interfaces[r.Key[len(store.InterfaceKeys):]] = r.Value
		}
	}
	return out, nil
}

// WatchNetworks calls fn with the networks as they are now and after every change, until ctx ends
// or fn fails.
func (reg *Registry) WatchNetworks(ctx context.Context, fn func(NetworkRecords) error) error {
	return reg.kv.WatchPrefix(ctx, store.NetworkKeys, func() error {
		n, err := reg.Networks(ctx)
		if err != nil {
			return err
		}
		return fn(n)
	})
}

// StoreNetworks replaces the network settings. It returns ErrConflict if they have changed since
// revision.
func (reg *Registry) StoreNetworks(ctx context.Context, revision int64, settings json.RawMessage) error {
	err := checkNetwork(settings)
	if err == nil {
		var op clientv3.Op
		if op, err = store.PutOp(store.NetworkSettingsKey, settings); err == nil {
			err = reg.commitOrConflict(ctx, clientv3.Compare(clientv3.ModRevision(store.NetworkSettingsKey), "=", revision), op)
		}
	}
	if err != nil {
		return fmt.Errorf("cluster: store networks: %w", err)
	}
	return nil
}

func (reg *Registry) commitOrConflict(ctx context.Context, guard clientv3.Cmp, op clientv3.Op) error {
	ok, err := reg.kv.Commit(ctx, []clientv3.Cmp{guard}, op)
	if err == nil && !ok {
		err = store.ErrConflict
	}
	return err
}

// PublishInterfaces stores this node's interfaces if they have changed.
func (reg *Registry) PublishInterfaces(ctx context.Context, interfaces json.RawMessage) error {
	if err := checkNetwork(interfaces); err != nil {
		return fmt.Errorf("cluster: publish interfaces: %w", err)
	}
	key := store.InterfaceKeys + reg.kv.Node
	was, err := store.Get[json.RawMessage](ctx, reg.kv, key)
	if err == nil && string(was.Value) == string(interfaces) {
		return nil
	}
	if err == nil || errors.Is(err, store.ErrNotFound) {
		var op clientv3.Op
		if op, err = store.PutOp(key, interfaces); err == nil {
			_, err = reg.kv.Commit(ctx, []clientv3.Cmp{store.Present(store.MemberKeys + reg.kv.Node)}, op)
		}
	}
	if err != nil {
		return fmt.Errorf("cluster: publish interfaces: %w", err)
	}
	return nil
}

// Address returns the node's cluster address: the assigned one if there is one, else
// cluster.address.
func (mgr *Manager) Address() string {
	if s := mgr.Keyring.identity.Load(); s != nil {
		if id := s.membership(); id.Family != FamilyManual {
			return id.Address
		}
	}
	return mgr.options.Config.Address
}

// heartbeatKey derives the key that authenticates heartbeats from the cluster's secret.
func heartbeatKey(id string, secret []byte) (key [HeartbeatKeyBytes]byte, err error) {
	b, err := hkdf.Key(sha256.New, secret, []byte(id), "lunar heartbeat 1", HeartbeatKeyBytes)
	if err != nil {
		return key, err
	}
	return [HeartbeatKeyBytes]byte(b), nil
}

// needsAddress reports whether the cluster has to assign this node's address.
func (o *Options) needsAddress() bool { return o.Config.Address == "" }

// family returns the address family for a cluster that this node creates.
func (o *Options) family(ctx context.Context) (AddressFamily, error) {
	if !o.needsAddress() {
		return FamilyManual, nil
	}
	return o.Network.Family(ctx)
}

// checkRoutable refuses a joining node that could not reach the members' IPv6 addresses. Once admitted,
// it would be a member that never starts.
func (mgr *Manager) checkRoutable(ctx context.Context, c *clusterRecord, req *joinRequest) error {
	if c.Family != FamilyIPv6 || mgr.options.Network == nil {
		return nil
	}
	peers, err := mgr.Registry.networkPeers(ctx)
	if err != nil {
		return err
	}
	networks, err := mgr.Registry.Networks(ctx)
	if err != nil {
		return err
	}
	joining := NetworkPeer{Name: req.Node, Number: c.Next, Interfaces: req.Interfaces}
	if err := mgr.options.Network.CheckIPv6(joining, peers, networks.Settings); err != nil {
		return fmt.Errorf("%w: %w", ErrAddress, err)
	}
	return nil
}

// addressFor returns the cluster address of a node number: the manual one, or one that is assigned.
func (o *Options) addressFor(c *clusterRecord, number uint16, manual string) (string, error) {
	if c.Family == FamilyManual {
		return manual, nil
	}
	if o.Network == nil {
		return "", fmt.Errorf("%w: this node cannot assign addresses", ErrAddress)
	}
	a := o.Network.Address(c.ID, number, c.Family)
	if !a.IsValid() {
		return "", fmt.Errorf("%w: there is no %s address for node number %d", store.ErrFull, c.Family, number)
	}
	return a.String(), nil
}

// networkUp starts the Network. It must precede any listening on an assigned address.
func (mgr *Manager) networkUp(ctx context.Context, s *nodeIdentity) error {
	net, peers := mgr.options.Network, mgr.newPeers
	mgr.newPeers = nil
	id := s.membership()
	if net == nil {
		if id.Family != FamilyManual {
			return fmt.Errorf("%w: the cluster has assigned %s to this node, which cannot configure it",
				ErrAddress, id.Address)
		}
		return nil
	}
	start := NetworkStart{Node: id.Node, Number: id.Number, Peers: peers}
	var err error
	if start.Key, err = heartbeatKey(id.ID, mgr.Keyring.vault.Load().key); err != nil {
		return err
	}
	if id.Family != FamilyManual {
		if start.Address, err = netip.ParseAddr(id.Address); err != nil {
			return fmt.Errorf("%w: %q", ErrAddress, id.Address)
		}
	}
	err = net.Up(ctx, start)
	if err != nil && id.Family == FamilyManual {
		mgr.log.Warn("cannot start heartbeats on this node", "err", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("%w: the cluster's address %s could not be configured: %w", ErrAddress, id.Address, err)
	}
	return nil
}

func (mgr *Manager) networkDown() {
	if mgr.options.Network == nil {
		return
	}
	if err := mgr.options.Network.Down(); err != nil {
		mgr.log.Warn("the cluster address was not released cleanly", "err", err)
	}
}

// networkPeers describes all members for a joining node.
func (reg *Registry) networkPeers(ctx context.Context) ([]NetworkPeer, error) {
	members, err := reg.Members(ctx)
	if err != nil {
		return nil, err
	}
	networks, err := reg.Networks(ctx)
	if err != nil {
		return nil, err
	}
	out := make([]NetworkPeer, len(members))
	for i := range members {
		m := &members[i]
		out[i] = NetworkPeer{m.Name, m.Number, m.Address, networks.Interfaces[m.Name]}
	}
	return out, nil
}
