package fencedevices

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence/bmc"
	"lunar/appliance/node/lease"
)

// Store implements fence.StoredDevices.
type Store struct {
	DB         *cluster.DB
	Membership *lease.Manager

	latest    atomic.Pointer[[]records.FenceDevice]
	refreshed chan struct{} // wakes the check of this node's device
}

// NewStore returns a Store that knows no devices until the first Refresh.
func NewStore(db *cluster.DB, membership *lease.Manager) *Store {
	return &Store{DB: db, Membership: membership, refreshed: make(chan struct{}, 1)}
}

// Refresh implements fence.StoredDevices.
func (s *Store) Refresh(ctx context.Context) error {
	for { // a concurrent read may be older or newer, so the loser reads again
		before := s.latest.Load()
		all, err := s.DB.FenceDeviceStore().List(ctx)
		if err != nil || before != nil && len(*before)+len(all) == 0 {
			return err
		}
		if s.latest.CompareAndSwap(before, &all) {
			select {
			case s.refreshed <- struct{}{}:
			default:
			}
			return nil
		}
	}
}

// current returns the members' devices as of the latest Refresh.
func (s *Store) current() []records.FenceDevice {
	all, m := s.latest.Load(), s.Membership.Current()
	if all == nil || m == nil || !m.Shared {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*all), func(d records.FenceDevice) bool { return !ofMember(d, m.Members()) })
}

func ofMember(d records.FenceDevice, members []records.Member) bool {
	return slices.ContainsFunc(members, func(m records.Member) bool { return m.Name == d.Node && m.Number == d.Number })
}

// Nodes implements fence.StoredDevices.
func (s *Store) Nodes() (nodes []string) {
	for _, d := range s.current() {
		nodes = append(nodes, d.Node)
	}
	return nodes
}

// LastIncarnation implements fence.StoredDevices.
func (s *Store) LastIncarnation(ctx context.Context, node string) (uint64, error) {
	return s.DB.LastIncarnation(ctx, node)
}

// Device implements fence.StoredDevices.
func (s *Store) Device(ctx context.Context, node string) (*bmc.Device, error) {
	record, err := s.record(ctx, node)
	if record == nil {
		return nil, err
	}
	return s.open(*record)
}

// record reads a node's device, or returns nil. An evicted node keeps its device until its name is reused, since a
// volume may still have to fence it.
func (s *Store) record(ctx context.Context, node string) (*records.FenceDevice, error) {
	all, err := s.DB.FenceDeviceStore().List(ctx)
	i := slices.IndexFunc(all, func(d records.FenceDevice) bool { return d.Node == node })
	if i < 0 {
		return nil, err
	}
	members, err := s.DB.Members(ctx)
	reused := slices.ContainsFunc(members, func(m records.Member) bool {
		return m.Name == node && m.Number != all[i].Number
	})
	if err != nil || reused {
		return nil, err
	}
	return &all[i], nil
}

// sealingUse binds a password to the BMC that may receive it.
func sealingUse(d records.FenceDevice) string { return "fence-device " + d.Node + " " + d.Address }

func (s *Store) open(r records.FenceDevice) (*bmc.Device, error) {
	if r.Disabled {
		return nil, bmc.MovedError(r.Node)
	}
	password, err := s.DB.Unseal(r.Sealed, sealingUse(r))
	if err != nil {
		return nil, fmt.Errorf("the BMC password of node %s cannot be decrypted; set its fence device again", r.Node)
	}
	d, err := bmc.Parse(api.SetFenceDevice{
		Type: r.Type, Address: r.Address, User: r.User, Password: string(password),
		Cipher: r.Cipher, Insecure: r.Insecure,
	})
	if err != nil {
		return nil, err
	}
	d.Fingerprint = r.Fingerprint
	d.Operator = r.Operator
	d.UUID = bmc.UUID(r.UUID)
	d.Binding = bindingOf(r)
	return &d, nil
}
