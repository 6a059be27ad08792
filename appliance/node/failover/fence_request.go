package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/fence"
	"lunar/datapath/protocol"
)

// FenceRequest asks a node to fence another one from the volumes that it coordinates.
type FenceRequest struct {
	Node        string        `json:"node"`
	Number      uint16        `json:"number"`
	Incarnation uint64        `json:"incarnation"`
	Spent       time.Duration `json:"spent"` // see SpentTTL
	// Volumes limits the request to these IDs, unless it is empty.
	Volumes []string `json:"volumes,omitempty"`
}

// SpentTTL returns FenceRequest.Spent for a victim that had left to act, as measured ago before
// now. The victim may act for elections.MaxTTL minus the result; that base is used because the
// nodes' own TTLs may differ. A victim that left or expired long ago counts as expired for one
// MaxTTL.
func SpentTTL(left, ago time.Duration) time.Duration {
	return elections.MaxTTL - max(left, -elections.MaxTTL) + ago
}

// victim converts the request for a fencer whose lease is ttl.
func (o *FenceRequest) victim(ttl time.Duration) fence.Victim {
	return fence.Victim{
		Node:   fence.Node{Name: o.Node, Number: o.Number, Incarnation: uint32(o.Incarnation)},
		Silent: ttl - (elections.MaxTTL - o.Spent),
	}
}

// FenceResult holds either a proof or an error message for each volume, by volume ID.
type FenceResult struct {
	Proofs map[string]string `json:"proofs"`
	Failed map[string]string `json:"failed,omitempty"`
}

// FenceHere fences a node from the volumes that this node coordinates.
func (mgr *Manager) FenceHere(ctx context.Context, o FenceRequest) FenceResult {
	out := FenceResult{Proofs: map[string]string{}, Failed: map[string]string{}}
	leaseEnd := time.Now().Add(elections.MaxTTL - o.Spent)
	for _, v := range mgr.deps.Volumes.All() {
		pt := mgr.Participant(v)
		if pt == nil || pt.Coordinator(0) == nil || len(o.Volumes) > 0 && !slices.Contains(o.Volumes, v.ID) {
			continue
		}
		proof, err := pt.fenceOnRequest(ctx, o, leaseEnd)
		if err != nil {
			out.Failed[v.ID] = err.Error()
			continue
		}
		out.Proofs[v.ID] = fmt.Sprintf("%s, %s", proof.Method, proof.Detail)
	}
	return out
}

// fenceOnRequest fences a node from the volume and makes the coordinator drop that node's grants.
func (pt *Participant) fenceOnRequest(ctx context.Context, o FenceRequest, leaseEnd time.Time) (fence.Proof, error) {
	att, release := pt.v.Borrow()
	if att == nil {
		return fence.Proof{}, errors.New(pt.v.OfflineReason())
	}
	defer release()
	if att.Fencer.Alone() { // unless the others have just been let in
		record, err := pt.mgr.deps.DB.Volume(ctx, pt.v.ID)
		if err == nil {
			err = att.Fencer.Follow(ctx, &record)
		}
		if err != nil {
			return fence.Proof{}, err
		}
	}
	if att.Fencer.Alone() && !pt.v.Shared.Load() {
		return fence.Proof{Method: "none needed", Detail: "the volume was never shared with another node"}, nil
	}
	m := pt.mgr.deps.Membership.Current()
	if att.Fencer.Method() == string(fence.Lease) { // the other methods are quick, and an agent is to be called
		if standing, err := m.Elections.Standing(ctx, o.Node, o.Incarnation, pt.v.ID); err == nil && standing.Recorded != "" {
			return fence.Proof{Method: fence.Lease, Detail: "the node was already fenced"}, nil
		}
	}
	o.Spent = elections.MaxTTL - time.Until(leaseEnd) // earlier volumes have taken time
	victim := o.victim(m.TTL)
	proof, err := att.Fencer.Fence(ctx, victim)
	pt.mgr.deps.Counters.CountFencing(proof.Took, err)
	if err != nil {
		return proof, err
	}
	if proof.Method != fence.Lease {
		owner := elections.MountOwner{Node: o.Node, Incarnation: o.Incarnation}
		if err := pt.awaitReadsEnd(ctx, owner, victim.Node, time.Until(leaseEnd)); err != nil {
			return proof, err
		}
	}
	if c := pt.Coordinator(0); c != nil {
		c.Expel(protocol.NodeID(o.Node), o.Incarnation)
	}
	return proof, nil
}
