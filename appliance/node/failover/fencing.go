package failover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// fenceUnresponsive is called by the coordinator to fence a node that does not answer recalls.
func (pt *Participant) fenceUnresponsive(ctx context.Context, att *volumes.Attachment, node string) error {
	incarnation, err := pt.mgr.deps.DB.LastIncarnation(ctx, node)
	if err != nil {
		return err
	}
	return pt.fenceIncarnation(ctx, att, elections.MountOwner{Node: node, Incarnation: incarnation},
		"it does not give volume "+pt.v.Name()+"'s layouts back")
}

// fenceIncarnation ends an incarnation of a node, and returns nil once it provably cannot write to
// the volume, and serves no more reads.
func (pt *Participant) fenceIncarnation(ctx context.Context, att *volumes.Attachment, owner elections.MountOwner, reason string) error {
	m := pt.mgr.deps.Membership.Current()
	left, err := m.Elections.Suspect(ctx, owner.Node, owner.Incarnation, reason)
	if err != nil {
		return fmt.Errorf("evict node %s: %w", owner.Node, err)
	}
	if left == elections.HasLeft {
		pt.log.Info("a node has left, and need not be fenced", "node", owner.Node, "incarnation", owner.Incarnation)
		return nil
	}
	proof, err := pt.prove(ctx, att, owner, left)
	if errors.Is(err, errNotNeeded) {
		pt.log.Info(err.Error(), "node", owner.Node, "incarnation", owner.Incarnation)
		return nil
	}
	pt.mgr.deps.Counters.CountFencing(proof.Took, err)
	if err != nil {
		return fmt.Errorf("fence node %s: %w", owner.Node, err)
	}
	pt.recordEvent(ctx, "node.fenced", 0, fmt.Sprintf("node %s was fenced from volume %s: %s; by %s, within %v (%s)",
		owner.Node, pt.v.Name(), reason, proof.Method, proof.Took.Round(time.Millisecond), strings.ReplaceAll(proof.Detail, "\n", "; ")))
	return nil
}

// prove gets the proof against an evicted incarnation that may still act for the time left.
func (pt *Participant) prove(
	ctx context.Context, att *volumes.Attachment, owner elections.MountOwner, left time.Duration,
) (fence.Proof, error) {
	evicted, membership := time.Now(), pt.mgr.deps.Membership
	victim := fence.Victim{
		Node:   fence.Node{Name: owner.Node, Number: membership.NumberOf(owner.Node), Incarnation: uint32(owner.Incarnation)},
		Silent: membership.Current().TTL - left,
	}
	if method := fence.Method(att.Fencer.Method()); method != fence.Reservations && method != fence.Mirror {
		r := pt.searchProof(ctx, att, owner, victim)
		if !r.readsEnded && (r.err == nil || errors.Is(r.err, errNotNeeded)) { // an agent may have cut only the path
			if err := pt.awaitReadsEnd(ctx, owner, victim.Node, left-time.Since(evicted)); err != nil {
				return r.proof, err
			}
		}
		return r.proof, r.err
	}
	// Removing the key harms no later incarnation, and aborts commands that the array still holds. So it is never skipped.
	proof, err := att.Fencer.Fence(ctx, victim)
	if err == nil {
		err = pt.awaitReadsEnd(ctx, owner, victim.Node, left-time.Since(evicted))
	}
	return proof, err
}

// expelAbsent starts the fencing of the members that are absent from view, if this node is the
// coordinator. Every layout change would otherwise wait for their grants.
func (pt *Participant) expelAbsent(view *elections.View) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	own := pt.own
	if !own.isServing() || own.tasksStopped {
		return
	}
	for _, o := range pt.mgr.deps.Membership.Current().Others() {
		if _, present := view.Nodes[o.Name]; present {
			continue
		}
		if own.absent[o.Name] == nil {
			missed := make(chan struct{}, 1)
			own.absent[o.Name] = missed
			own.tasks.Go(func() { pt.expelWhenAbsent(own, o.Name, missed) })
		}
		select {
		case own.absent[o.Name] <- struct{}{}:
		default:
		}
	}
}

// expelRetry is the pause after an absent node could not be fenced.
const expelRetry = time.Second

// expelWhenAbsent expels a member each time that it is reported absent, until the term ends. It
// fences each incarnation only once, even if the fencing could not be recorded.
func (pt *Participant) expelWhenAbsent(own *mountedTerm, node string, missed <-chan struct{}) {
	var fenced uint64
	if previous := fencedPredecessor(own.term, pt.mgr.deps.Node); previous != nil && previous.Node == node {
		fenced = previous.Incarnation
	}
	var retry <-chan time.Time
	for {
		select {
		case <-missed:
		case <-retry:
		case <-own.ctx.Done():
			return
		}
		if err := pt.expel(own, node, &fenced); err != nil && own.ctx.Err() == nil {
			pt.log.Error("an absent node was not fenced", "node", node, "error", err)
			retry = time.After(expelRetry)
		}
	}
}

// expel fences a member's last incarnation, unless *fenced names it already, and drops its grants.
// It does nothing if the member has returned already, which then reports its grants itself.
func (pt *Participant) expel(own *mountedTerm, node string, fenced *uint64) error {
	att, release := pt.v.Borrow()
	if att == nil {
		return nil
	}
	defer release()
	ctx, m := own.ctx, pt.mgr.deps.Membership.Current()
	last, err := pt.mgr.deps.DB.LastIncarnation(ctx, node) // first, or it could be a new, live one
	if err != nil {
		return err
	}
	if present, err := m.IsPresent(ctx, node); err != nil || present {
		return err
	}
	if last != 0 && last != *fenced {
		if err := pt.fenceIncarnation(ctx, att, elections.MountOwner{Node: node, Incarnation: last}, "it is not present"); err != nil {
			return err
		}
		*fenced = last
	}
	present, err := m.IsPresent(ctx, node)
	if err == nil && !present {
		err = m.EndRedirected(ctx, pt.v.ID, node) // before Expel unblocks other writes
	}
	if err != nil {
		return err
	}
	// An incarnation that has begun meanwhile holds no layout of an earlier term. It may never call Hello, if it lacks the disk.
	own.coord.Expel(protocol.NodeID(node), last)
	return nil
}
