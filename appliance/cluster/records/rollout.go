package records

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// Rollout is the latest rolling update. Nodes of two releases work on it together, so its values keep their meaning.
type Rollout struct {
	ID            string    `json:"id"`
	Version       string    `json:"version"`
	Source        string    `json:"source"` // the node that received the bundle
	Started       time.Time `json:"started"`
	Force         bool      `json:"force,omitempty"`
	AllowUnsigned bool      `json:"allowUnsigned,omitempty"`

	State    string        `json:"state"`            // an api.UpdateState
	Reason   string        `json:"reason,omitempty"` // why it waits or has stopped
	Progress int           `json:"progress"`         // rises with each step and each resumption
	Nodes    []RolloutNode `json:"nodes"`

	Routine bool `json:"routine,omitempty"` // Reason is a wait that every update has, and no fault
}

// RolloutNode is a node's part in a Rollout.
type RolloutNode struct {
	Name    string `json:"name"`
	From    string `json:"from"` // its version at the start
	Step    string `json:"step"`
	Boot    string `json:"boot,omitempty"`    // the boot in which the installation began
	Missing string `json:"missing,omitempty"` // what the new version last lacked during its trial
}

// RolloutStore keeps the Rollout.
type RolloutStore struct{ kv *store.KV }

// RolloutStore returns the store of the rolling update.
func (c *Catalog) RolloutStore() *RolloutStore { return &RolloutStore{c.kv} }

// Get returns the record. Its value is zero if no update was ever started.
func (s *RolloutStore) Get(ctx context.Context) (store.Record[Rollout], error) {
	return store.GetOrEmpty[Rollout](ctx, s.kv, store.RolloutKey)
}

// Swap stores next unless the record has changed since it was read, and reports whether it did.
func (s *RolloutStore) Swap(ctx context.Context, read store.Record[Rollout], next Rollout) (bool, error) {
	op, err := store.PutOp(store.RolloutKey, next)
	if read.Value.ID == next.ID { // keep the fields of a newer release
		read.Value = next
		op, err = read.PutOp()
	}
	if err != nil {
		return false, err
	}
	return s.kv.Commit(ctx, []clientv3.Cmp{read.Unchanged()}, op)
}

// Watch calls changed now and after every change, until ctx ends.
func (s *RolloutStore) Watch(ctx context.Context, changed func()) error {
	return s.kv.WatchPrefix(ctx, store.RolloutKey, func() error {
		changed()
		return nil
	})
}
