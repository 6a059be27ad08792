package records

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// FenceDevice is the BMC of a node.
type FenceDevice struct {
	Node     string `json:"node"`
	Number   uint16 `json:"number"` // of the member: a later member of the same name may be another machine
	Type     string `json:"type"`
	Address  string `json:"address"`
	User     string `json:"user"`
	Sealed   []byte `json:"sealed"` // the password, sealed by members.Keyring
	Cipher   int    `json:"cipher,omitempty"`
	Insecure bool   `json:"insecure,omitempty"`
	UUID     string `json:"uuid,omitempty"`     // the system UUID that the BMC reported
	NodeUUID string `json:"nodeUuid,omitempty"` // the system UUID that the node reported, if any
	Verified bool   `json:"verified,omitempty"` // the node reported the same UUID
	Disabled bool   `json:"disabled,omitempty"` // the node has reported another UUID since then

	// Fingerprint pins a Redfish BMC's certificate, and takes precedence over Insecure.
	// Until 0.10: a pinned device also has Insecure, so that a node that returns to 0.8 can fence with it.
	Fingerprint string `json:"fingerprint,omitempty"`
	Operator    bool   `json:"operator,omitempty"` // IPMI sessions request that level instead of Administrator
	Unproven    bool   `json:"unproven,omitempty"` // the latest test did not show that the user may power off

	// The node's latest incarnation that is known to run on the BMC's machine, and the boot ID of its kernel.
	Incarnation uint32 `json:"incarnation,omitempty"`
	BootID      string `json:"bootId,omitempty"`
}

// FenceDeviceStore stores the fence devices.
type FenceDeviceStore struct{ kv *store.KV }

// FenceDeviceStore returns the store of the fence devices.
func (c *Catalog) FenceDeviceStore() *FenceDeviceStore { return &FenceDeviceStore{c.kv} }

// List returns the devices, including those of former members.
func (s *FenceDeviceStore) List(ctx context.Context) ([]FenceDevice, error) {
	stored, _, err := store.List[FenceDevice](ctx, s.kv, store.FenceDeviceKeys)
	return store.Values(stored), err
}

// Set stores a device. judge sees each device of another node, and may refuse the change or have that device deleted.
// No other device is stored in between.
func (s *FenceDeviceStore) Set(ctx context.Context, d FenceDevice, judge func(FenceDevice) (drop bool, _ error)) error {
	put, err := store.PutOp(store.FenceDeviceKeys+d.Node, d)
	if err != nil {
		return err
	}
	return store.RetryOnConflict(func() (bool, error) {
		stored, revision, err := store.List[FenceDevice](ctx, s.kv, store.FenceDeviceKeys)
		if err != nil {
			return false, err
		}
		ops := []clientv3.Op{put}
		for _, other := range stored {
			if other.Value.Node == d.Node {
				continue
			}
			drop, err := judge(other.Value)
			if err != nil {
				return false, err
			}
			if drop {
				ops = append(ops, clientv3.OpDelete(other.Key))
			}
		}
		return s.kv.Commit(ctx, []clientv3.Cmp{store.UnchangedSince(store.FenceDeviceKeys, revision)}, ops...)
	})
}

// Update changes a node's device atomically, and returns the result. change may be called more than once.
func (s *FenceDeviceStore) Update(ctx context.Context, node string, change func(*FenceDevice)) (FenceDevice, error) {
	return store.Update(ctx, s.kv, store.FenceDeviceKeys+node, func(now *FenceDevice) ([]clientv3.Cmp, error) {
		change(now)
		return nil, nil
	})
}

// Remove deletes a node's device.
func (s *FenceDeviceStore) Remove(ctx context.Context, node string) error {
	_, err := s.kv.Commit(ctx, nil, clientv3.OpDelete(store.FenceDeviceKeys+node))
	return err
}

// Watch calls changed now and after each change, until ctx ends or changed fails.
func (s *FenceDeviceStore) Watch(ctx context.Context, changed func() error) error {
	return s.kv.WatchPrefix(ctx, store.FenceDeviceKeys, changed)
}
