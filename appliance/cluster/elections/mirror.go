package elections

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// Only the coordinator of a mirrored volume reaches its disks, so Presence.Paths cannot say who else may coordinate. A
// node is a candidate if its copy is current in the database, and if the node publishes that the copy is promotable.

// DiskStatus is what a node publishes about the disk of a copy or of a replacement.
type DiskStatus struct {
	// LegStatus has only Failed and Problem, until the View adds what the coordinator knows.
	LegStatus
	Serving    bool `json:"serving,omitempty"`    // a coordinator can connect to it
	Restarting bool `json:"restarting,omitempty"` // it has lost its copy server, and waits for a new gate process
}

// CopyStatus is what a node publishes about its copy of a mirrored volume.
type CopyStatus struct {
	DiskStatus
	Replacement *DiskStatus `json:"replacement,omitempty"`

	Promotable bool   `json:"promotable,omitempty"` // it is serving and current, so the node could coordinate
	Waiting    string `json:"waiting,omitempty"`    // why the volume needs another copy, or an administrator's choice

	// The rest is set only by the coordinator.
	Legs           map[string]LegStatus `json:"legs,omitempty"` // by node
	ReplacementLeg *LegStatus           `json:"replacementLeg,omitempty"`
	// HandOver means that this copy has been out of use for so long that a node with a current copy should coordinate.
	HandOver bool `json:"handOver,omitempty"`
}

// LegStatus is the state of a copy in the coordinator's array.
type LegStatus struct {
	Failed    bool   `json:"failed,omitempty"`    // its disk is missing or has failed
	Connected bool   `json:"connected,omitempty"` // it receives the volume's writes
	Problem   string `json:"problem,omitempty"`   // why it has failed or cannot connect

	Abandoned bool  `json:"abandoned,omitempty"` // md has given up its resync
	Resyncing bool  `json:"resyncing,omitempty"` // it is the target of a resync
	Percent   int   `json:"percent,omitempty"`
	Remaining int64 `json:"remaining,omitempty"` // bytes
	Rate      int64 `json:"rate,omitempty"`      // bytes per second
}

// Copy returns the status of a node's copy, together with what the coordinator knows of it.
func (v *View) Copy(node, volumeID string) (status CopyStatus, published bool) {
	status, published = v.Nodes[node].Copies[volumeID]
	if leg, known := v.coordinatorsCopy(volumeID).Legs[node]; published && known {
		status.addLeg(leg)
	}
	return status, published
}

// Replacement is Copy for the disk that is to replace a copy.
func (v *View) Replacement(volumeID string) (status DiskStatus, published bool) {
	own := v.Nodes[v.Mirrors[volumeID].Replacement.Node].Copies[volumeID].Replacement
	if own == nil {
		return status, false
	}
	status = *own
	if leg := v.coordinatorsCopy(volumeID).ReplacementLeg; leg != nil {
		status.addLeg(*leg)
	}
	return status, true
}

func (v *View) coordinatorsCopy(volumeID string) CopyStatus {
	if holder := v.Assignments[volumeID].Coordinator; holder != nil {
		return v.Nodes[holder.Node].Copies[volumeID]
	}
	return CopyStatus{}
}

func (s *DiskStatus) addLeg(leg LegStatus) {
	if !s.Failed {
		leg.Problem = cmp.Or(s.Problem, leg.Problem)
		s.LegStatus = leg
	}
}

// SetCopy publishes, asynchronously, the status of this node's copy. nil means that the node has no copy. ForgetPath
// withdraws the status too.
func (s *Session) SetCopy(volumeID string, status *CopyStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was, had := s.copies[volumeID]
	if status == nil && !had || status != nil && had && reflect.DeepEqual(*status, was) {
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
