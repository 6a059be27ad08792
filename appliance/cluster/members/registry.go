package members

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// Registry reads and writes the records of members, join tokens and networks. It is safe for
// concurrent use.
type Registry struct{ kv *store.KV }

// The ports of a node in a cluster, on its cluster address.
const (
	clientPort = 2379 // etcd, for nodes without a voter of their own
	peerPort   = 2380 // etcd, between voters
	NodePort   = 3344 // node API: joins and forwarded commands
)

// DatabasePorts returns the TCP ports of the cluster's database.
func DatabasePorts() []uint16 { return []uint16{clientPort, peerPort} }

// clusterRecord describes the cluster. Every join and eviction rewrites it, which serialises them.
type clusterRecord struct {
	ID      string        `json:"id"`
	CA      []byte        `json:"ca"`      // PEM
	CAKey   []byte        `json:"caKey"`   // PEM, sealed
	Next    uint16        `json:"next"`    // number of the next node
	Changes uint64        `json:"changes"` // counts membership changes
	Family  AddressFamily `json:"family,omitempty"`
	Created time.Time     `json:"created"`
}

// caUse binds the sealed CA key to its purpose.
const caUse = "cluster-ca"

type revocationRecord struct {
	Node string    `json:"node"`
	Time time.Time `json:"time"`
}

// Members returns the members sorted by name, or none outside a cluster.
func (reg *Registry) Members(ctx context.Context) ([]records.Member, error) {
	members, _, err := reg.listMembers(ctx)
	if err != nil {
		return nil, fmt.Errorf("cluster: members: %w", err)
	}
	return members, nil
}

// listMembers also reports whether lockoutKey is among the members.
func (reg *Registry) listMembers(ctx context.Context) (members []records.Member, locked bool, err error) {
	stored, _, err := store.List[json.RawMessage](ctx, reg.kv, store.MemberKeys)
	for _, r := range stored {
		if r.Key == lockoutKey {
			locked = true
			continue
		}
		var m records.Member
		if err := json.Unmarshal(r.Value, &m); err != nil {
			return nil, false, fmt.Errorf("record %s: %w: %w", r.Key, store.ErrDamaged, err)
		}
		members = append(members, m)
	}
	return members, locked, err
}

// Member returns the named member, or ErrNotFound.
func (reg *Registry) Member(ctx context.Context, name string) (records.Member, error) {
	r, err := store.Get[records.Member](ctx, reg.kv, store.MemberKeys+name)
	if err != nil {
		return r.Value, fmt.Errorf("cluster: node %q: %w", name, err)
	}
	return r.Value, nil
}

// WatchMembers calls fn with the current members and again after every change, until ctx ends or fn
// fails. Changes may be coalesced.
func (reg *Registry) WatchMembers(ctx context.Context, fn func([]records.Member) error) error {
	return reg.kv.WatchPrefix(ctx, store.MemberKeys, func() error {
		members, err := reg.Members(ctx)
		if err != nil {
			return err
		}
		return fn(members)
	})
}

func (reg *Registry) clusterRecord(ctx context.Context) (store.Record[clusterRecord], error) {
	r, err := store.Get[clusterRecord](ctx, reg.kv, store.ClusterKey)
	if errors.Is(err, store.ErrNotFound) {
		return r, ErrAlone
	}
	return r, err
}

// changeMembership commits ops in a transaction that is serialised with all other membership
// changes.
func (reg *Registry) changeMembership(ctx context.Context, r *store.Record[clusterRecord], guards []clientv3.Cmp, ops ...clientv3.Op) (bool, error) {
	r.Value.Changes++
	op, err := r.PutOp()
	if err != nil {
		return false, err
	}
	return reg.kv.Commit(ctx, append(guards, r.Unchanged()), append(ops, op)...)
}

// addFirstMember writes the first member's record, replacing that of an interrupted Init.
func (reg *Registry) addFirstMember(ctx context.Context, r *store.Record[clusterRecord], id *localMembership, serial string) (records.Member, error) {
	m, op, err := newMember(r, id, serial, currentFeatures())
	if err != nil {
		return m, err
	}
	ok, err := reg.changeMembership(ctx, r, nil, op)
	if err == nil && !ok {
		err = store.ErrConflict
	}
	return m, err
}

// newMember assigns the next node number and returns the record with the operation that stores it.
func newMember(
	r *store.Record[clusterRecord], id *localMembership, serial string, features []string,
) (records.Member, clientv3.Op, error) {
	m := records.Member{
		Name: id.Node, Number: r.Value.Next, Address: id.Address, Role: id.Role,
		Serials: []string{serial}, Joined: time.Now().UTC(), Features: features,
	}
	if r.Value.Next++; r.Value.Next == 0 {
		return m, clientv3.Op{}, fmt.Errorf("%w: all node numbers have been used", store.ErrFull)
	}
	op, err := store.PutOp(store.MemberKeys+m.Name, &m)
	return m, op, err
}

func (reg *Registry) setEtcdID(ctx context.Context, node string, id uint64) error {
	_, err := store.Update(ctx, reg.kv, store.MemberKeys+node, func(m *records.Member) ([]clientv3.Cmp, error) {
		m.EtcdID = id
		return nil, nil
	})
	return err
}

// SetFeatures records what a node can do.
func (reg *Registry) SetFeatures(ctx context.Context, node string, features []string) error {
	_, err := store.Update(ctx, reg.kv, store.MemberKeys+node, func(m *records.Member) ([]clientv3.Cmp, error) {
		m.Features = features
		return nil, nil
	})
	return err
}

// removeMember deletes a node's records and revokes its certificates.
func (reg *Registry) removeMember(ctx context.Context, name string) error {
	return store.RetryOnConflict(func() (bool, error) {
		r, err := reg.clusterRecord(ctx)
		if err != nil {
			return false, err
		}
		m, err := store.Get[records.Member](ctx, reg.kv, store.MemberKeys+name)
		if err != nil {
			return false, fmt.Errorf("node %q: %w", name, err)
		}
		ops := []clientv3.Op{
			clientv3.OpDelete(m.Key), clientv3.OpDelete(store.InterfaceKeys + name), clientv3.OpDelete(store.DrainKeys + name),
		}
		for _, serial := range m.Value.Serials {
			op, err := store.PutOp(store.RevokedKeys+serial, &revocationRecord{name, time.Now().UTC()})
			if err != nil {
				return false, err
			}
			ops = append(ops, op)
		}
		return reg.changeMembership(ctx, &r, []clientv3.Cmp{m.Unchanged()}, ops...)
	})
}
