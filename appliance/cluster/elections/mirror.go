package elections

import (
	"context"
	"fmt"
	"maps"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// Only the coordinator of a mirrored volume reaches its disks, so Presence.Paths cannot say who else may coordinate. A
// node is a candidate if its copy is current in the database, and if the node publishes that the copy is promotable.

// CopyStatus is what a node publishes about its copy of a mirrored volume.
type CopyStatus struct {
	Promotable bool   `json:"promotable,omitempty"` // the node could make it the primary
	Failed     bool   `json:"failed,omitempty"`     // its disk is missing or has failed
	Connected  bool   `json:"connected,omitempty"`  // to the other copy
	WriteCache bool   `json:"writeCache,omitempty"` // its disk needs flushes
	Problem    string `json:"problem,omitempty"`    // why it has failed or cannot connect

	Resyncing bool  `json:"resyncing,omitempty"` // it is the target of a resync
	Percent   int   `json:"percent,omitempty"`
	Remaining int64 `json:"remaining,omitempty"` // bytes
	Rate      int64 `json:"rate,omitempty"`      // bytes per second
}

// SetCopy publishes, asynchronously, the status of this node's copy. nil means that the node has no copy. ForgetPath
// withdraws the status too.
func (s *Session) SetCopy(volumeID string, status *CopyStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was, had := s.copies[volumeID]
	if status == nil && !had || status != nil && had && *status == was {
		return
	}
	copies := map[string]CopyStatus{}
	maps.Copy(copies, s.copies)
	if status == nil {
		delete(copies, volumeID)
	} else {
		copies[volumeID] = *status
	}
	s.copies = copies
	s.markDirty()
}

// Key identifies the term for records.Catalog.ReplaceMirror.
func (t *Term) Key() int64 { return t.key }

// requireCurrentCopy returns the condition under which this node's copy is still current, or ErrInUse if it is not.
func (db *Client) requireCurrentCopy(ctx context.Context, volumeID string) (clientv3.Cmp, error) {
	m, err := store.Get[records.Mirror](ctx, db.kv, store.MirrorKeys+volumeID)
	if err == nil && !m.Value.IsCurrent(db.kv.Node) {
		err = fmt.Errorf("%w: this node has no current copy", store.ErrInUse)
	}
	return m.Unchanged(), err
}

// whyNotEligible returns the reason why a present node cannot coordinate a volume, or "".
func (v *View) whyNotEligible(node, volume string) string {
	m, mirrored := v.Mirrors[volume]
	switch {
	case !mirrored && !v.Nodes[node].Paths[volume]:
		return "it does not reach the LUN"
	case !mirrored:
		return ""
	case !m.IsCurrent(node):
		return "it has no current copy of the mirror"
	case !v.Nodes[node].Copies[volume].Promotable:
		return "its copy of the mirror is not ready"
	}
	return ""
}
