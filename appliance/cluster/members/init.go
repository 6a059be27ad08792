package members

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
)

// Init turns this node into a cluster of one and keeps the content of its database. Other nodes
// then reach it at cluster.address, or at an address that the cluster assigns. Calls and watches in
// progress continue after a short wait. An interrupted Init may be repeated.
//
// It returns ErrMember if the node is in a cluster, and ErrAddress without a usable address.
func (mgr *Manager) Init(ctx context.Context) error {
	mgr.changeMu.Lock()
	defer mgr.changeMu.Unlock()
	if err := mgr.checkCanEnter(); err != nil {
		return fmt.Errorf("cluster: init: %w", err)
	}
	n, err := mgr.createCluster(ctx)
	if err != nil {
		return fmt.Errorf("cluster: init: %w", err)
	}
	if err := n.write(mgr.options.Dir); err != nil {
		return fmt.Errorf("cluster: init: %w", err)
	}
	if err := mgr.restart(ctx, false); err != nil {
		return fmt.Errorf("cluster: init: %w", errors.Join(err, mgr.undoInit(ctx)))
	}
	if err := mgr.publishOwnInterfaces(ctx); err != nil {
		mgr.log.Warn("the node's interfaces were not recorded", "err", err)
	}
	if err := mgr.catalog.Append(ctx, records.Event{Kind: "cluster.init", Text: "cluster " + n.ID + " made"}); err != nil {
		mgr.log.Warn("the event was not recorded", "err", err)
	}
	return nil
}

// undoInit returns the node to running alone after the last step of Init has failed.
func (mgr *Manager) undoInit(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), etcd.StartTimeout)
	defer cancel()
	if err := mgr.halt(false); err != nil {
		mgr.log.Warn("the database did not stop cleanly", "err", err)
	}
	if err := os.RemoveAll(filepath.Join(mgr.options.Dir, identityDir)); err != nil {
		return err
	}
	mgr.Keyring.identity.Store(nil)
	return mgr.open(ctx)
}

// checkCanEnter verifies for Init and Join that the node is in no cluster and has a usable address.
func (mgr *Manager) checkCanEnter() error {
	if mgr.closed {
		return fmt.Errorf("%w: it is closed", store.ErrUnavailable)
	}
	if mgr.Keyring.identity.Load() != nil {
		return fmt.Errorf("%w; see `lunarctl cluster status`, or leave it first with `lunarctl cluster leave`", ErrMember)
	}
	if mgr.options.needsAddress() {
		return mgr.options.checkAssignable()
	}
	ip, err := netip.ParseAddr(mgr.options.Config.Address)
	if err != nil || ip.IsUnspecified() {
		return fmt.Errorf("%w: set cluster.address in the configuration to the IP address by which the other nodes reach this one, "+
			"and restart lunard", ErrAddress)
	}
	return mgr.options.checkPortsFree()
}

// checkAssignable verifies that the node can take an address from the cluster and serve the node
// API.
func (o *Options) checkAssignable() error {
	if o.Network == nil {
		return fmt.Errorf("%w: set cluster.address in the configuration to the IP address by which the other nodes reach this one, "+
			"and restart lunard", ErrAddress)
	}
	l, err := net.Listen("tcp", hostPort(o.nodeAPIHost, NodePort))
	if err != nil {
		return addressError(err, "all addresses")
	}
	return l.Close()
}

// publishOwnInterfaces records this node's interfaces.
func (mgr *Manager) publishOwnInterfaces(ctx context.Context) error {
	if mgr.options.Network == nil {
		return nil
	}
	interfaces, err := mgr.options.Network.Interfaces(ctx)
	if err != nil {
		return err
	}
	return mgr.Registry.PublishInterfaces(ctx, interfaces)
}

// checkPortsFree verifies that the node can listen on its ports at cluster.address.
func (o *Options) checkPortsFree() error {
	ports := []uint16{NodePort, clientPort, peerPort}
	if len(o.Config.Endpoints) > 0 {
		ports = ports[:1]
	}
	address := o.Config.Address
	for _, port := range ports {
		l, err := net.Listen("tcp", hostPort(address, port))
		if err != nil {
			return addressError(err, address)
		}
		if err := l.Close(); err != nil {
			return err
		}
	}
	return nil
}

// createCluster writes the cluster's records, or completes those of an interrupted Init.
func (mgr *Manager) createCluster(ctx context.Context) (*identityFiles, error) {
	r, err := mgr.Registry.clusterRecord(ctx)
	switch {
	case errors.Is(err, ErrAlone):
		if r, err = mgr.writeCluster(ctx); err != nil {
			return nil, err
		}
	case err != nil:
		return nil, err
	}
	members, err := mgr.Registry.Members(ctx)
	if err != nil {
		return nil, err
	}
	if len(members) > 1 || len(members) == 1 && members[0].Name != mgr.node {
		return nil, fmt.Errorf("%w: the database belongs to cluster %s, which has members; join it instead",
			ErrMember, r.Value.ID)
	}
	ca, err := mgr.Keyring.authority(&r.Value)
	if err != nil {
		return nil, err
	}
	return mgr.enrollFirstMember(ctx, r, ca)
}

func (mgr *Manager) writeCluster(ctx context.Context) (store.Record[clusterRecord], error) {
	now := time.Now()
	family, err := mgr.options.family(ctx)
	if err != nil {
		return store.Record[clusterRecord]{}, err
	}
	c := clusterRecord{ID: store.NewID(), Next: 1, Family: family, Created: now.UTC()}
	ca, err := pki.NewAuthority(c.ID, now)
	if err != nil {
		return store.Record[clusterRecord]{}, err
	}
	key, err := pki.KeyPEM(ca.Key)
	if err != nil {
		return store.Record[clusterRecord]{}, err
	}
	c.CA, c.CAKey = pki.CertPEM(ca.Cert), mgr.Keyring.vault.Load().seal(key, caUse)
	op, err := store.PutOp(store.ClusterKey, &c)
	if err != nil {
		return store.Record[clusterRecord]{}, err
	}
	if _, err := mgr.KV.Commit(ctx, []clientv3.Cmp{store.Absent(store.ClusterKey)}, op); err != nil {
		return store.Record[clusterRecord]{}, err
	}
	return mgr.Registry.clusterRecord(ctx)
}

// enrollFirstMember issues this node's certificate, writes its record and sets its etcd peer
// address.
func (mgr *Manager) enrollFirstMember(ctx context.Context, r store.Record[clusterRecord], ca *pki.Authority) (*identityFiles, error) {
	c, key := &mgr.options.Config, pki.NewKey()
	caKey, err := pki.KeyPEM(ca.Key)
	if err != nil {
		return nil, err
	}
	n := &identityFiles{ca: ca.Cert, caKey: caKey, key: key, secret: mgr.Keyring.vault.Load().key}
	address, err := mgr.options.addressFor(&r.Value, r.Value.Next, c.Address)
	if err != nil {
		return nil, err
	}
	n.localMembership = localMembership{
		ID: r.Value.ID, Node: mgr.node, Address: address, Family: r.Value.Family, Role: c.Role, External: len(c.Endpoints) > 0,
	}
	if n.Role == "" {
		n.Role = config.RoleNode
	}
	if n.cert, err = ca.Issue(mgr.node, address, key.Public(), time.Now()); err != nil {
		return nil, err
	}
	if n.crl, err = ca.RevocationList(nil, time.Now()); err != nil {
		return nil, err
	}
	m, err := mgr.Registry.addFirstMember(ctx, &r, &n.localMembership, pki.SerialOf(n.cert))
	if err != nil {
		return nil, err
	}
	n.Number = m.Number
	return n, mgr.advertise(ctx, &n.localMembership, &m)
}

// advertise replaces the placeholder address of the only etcd member.
func (mgr *Manager) advertise(ctx context.Context, id *localMembership, m *records.Member) error {
	running, _ := mgr.Engine.running()
	if running == nil {
		return nil
	}
	id.Voter = true
	client, peer := endpoint(id.Address, clientPort), endpoint(id.Address, peerPort)
	id.Peers = []string{client.String()}
	if _, err := running.Client.MemberUpdate(ctx, running.ID(), []string{peer.String()}); err != nil {
		return store.Unavailable(err)
	}
	return mgr.Registry.setEtcdID(ctx, m.Name, running.ID())
}
