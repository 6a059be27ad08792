package failover

import (
	"context"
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
	incarnation, err := pt.mgr.db.LastIncarnation(ctx, node)
	if err != nil {
		return err
	}
	return pt.fenceIncarnation(ctx, att, elections.MountOwner{Node: node, Incarnation: incarnation},
		"it does not give volume "+pt.v.Name()+"'s layouts back")
}

// fenceIncarnation ends an incarnation of a node, and returns nil once it provably cannot write to
// the volume.
func (pt *Participant) fenceIncarnation(ctx context.Context, att *volumes.Attachment, owner elections.MountOwner, reason string) error {
	m := pt.mgr.membership.Current()
	left, err := m.Elections.Suspect(ctx, owner.Node, owner.Incarnation, reason)
	if err != nil {
		return fmt.Errorf("evict node %s: %w", owner.Node, err)
	}
	if left == elections.HasLeft {
		pt.log.Info("a node has left, and need not be fenced", "node", owner.Node, "incarnation", owner.Incarnation)
		return nil
	}
	evicted := time.Now()
	victim := fence.Victim{
		Node:   fence.Node{Name: owner.Node, Number: pt.mgr.membership.NumberOf(owner.Node), Incarnation: uint32(owner.Incarnation)},
		Silent: m.TTL - left,
	}
	proof, err := att.Fencer.Fence(ctx, victim)
	pt.mgr.counters.CountFencing(proof.Took, err)
	if err != nil {
		return fmt.Errorf("fence node %s: %w", owner.Node, err)
	}
	if proof.Method == fence.Reservations {
		// The LUN refuses the victim's writes, but until its deadline the victim may still serve
		// reads from stale layouts.
		if err := pt.mgr.membership.AwaitSessionEnd(ctx, victim.Node, left-time.Since(evicted)); err != nil {
			return err
		}
	}
	pt.recordEvent(ctx, "node.fenced", 0, fmt.Sprintf("node %s was fenced from volume %s: %s; by %s, within %v (%s)",
		owner.Node, pt.v.Name(), reason, proof.Method, proof.Took.Round(time.Millisecond), strings.ReplaceAll(proof.Detail, "\n", "; ")))
	return nil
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
	for _, o := range pt.mgr.membership.Current().Others() {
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
// fences each incarnation only once, or a fence agent would power off a machine that is booting.
func (pt *Participant) expelWhenAbsent(own *mountedTerm, node string, missed <-chan struct{}) {
	var fenced uint64
	if previous := fencedPredecessor(own.term, pt.mgr.name); previous != nil && previous.Node == node {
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
// It stops if the member has returned, which then reports its grants itself.
func (pt *Participant) expel(own *mountedTerm, node string, fenced *uint64) error {
	att, release := pt.v.Borrow()
	if att == nil {
		return nil
	}
	defer release()
	ctx, m := own.ctx, pt.mgr.membership.Current()
	last, err := pt.mgr.db.LastIncarnation(ctx, node) // first, or it could be a new, live one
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
	if present, err := m.IsPresent(ctx, node); err != nil || present {
		return err
	}
	// before Expel unblocks other writes
	if err := m.EndRedirected(ctx, pt.v.ID, node); err != nil {
		return err
	}
	own.coord.Expel(protocol.NodeID(node), last)
	return nil
}
