package failover

import (
	"context"
	"fmt"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// MoveVolume serves POST /v1/volumes/{volume}/move. It waits until the new coordinator serves.
func (mgr *Manager) MoveVolume(ctx context.Context, name, to string) (api.MovedVolume, error) {
	v, err := mgr.deps.Volumes.ByName(name)
	if err != nil {
		return api.MovedVolume{}, err
	}
	e, err := mgr.deps.Membership.Elections(ctx)
	if err != nil {
		return api.MovedVolume{}, err
	}
	move := volumeMove{id: v.ID, name: name, to: strings.TrimSpace(to)}
	if c := mgr.deps.Membership.LastView(ctx).Assignments[v.ID].Coordinator; c != nil {
		move.from = c.Node
	}
	assignment, err := move.run(ctx, e)
	if err != nil {
		return api.MovedVolume{}, operation.APIError(err)
	}
	where := assignment.Coordinator.Node
	mgr.deps.Events.Record(ctx, records.Event{Kind: "volume.move", Volume: name, Epoch: assignment.Epoch,
		Text: fmt.Sprintf("volume %s was moved to node %s on request", name, where)})
	return api.MovedVolume{Volume: name, Node: where, Epoch: assignment.Epoch}, nil
}

// moveTries bounds the attempts at a move whose destination loses the election, as a busy node may.
const moveTries = 3

// volumeMove is a request to move a volume. If to is empty, any node except from will do.
type volumeMove struct{ id, name, from, to string }

// run moves the volume, and returns its assignment once the destination serves it.
func (m volumeMove) run(ctx context.Context, e *elections.Coordinators) (elections.Assignment, error) {
	for try := 1; ; try++ {
		after, err := e.Move(ctx, m.id, m.to)
		if err != nil {
			return elections.Assignment{}, err
		}
		assignment, err := e.AwaitMove(ctx, m.id, m.to, after)
		if err != nil {
			return assignment, err
		}
		// A term in between means that the node won and then failed. A retry would only pause I/O
		// again.
		if err := m.check(assignment.Coordinator.Node); err == nil || try == moveTries || assignment.Epoch > after+1 {
			return assignment, err
		}
	}
}

// check returns an error unless coordinator satisfies the request.
func (m volumeMove) check(coordinator string) error {
	if coordinator == m.to || m.to == "" && coordinator != m.from {
		return nil
	}
	reason := "no other node took it over"
	if m.to != "" {
		reason = "node " + m.to + " did not take it over"
	}
	return api.Errorf(api.Unavailable, "volume %s was not moved: %s, and %s coordinates it", m.name, reason, coordinator).
		WithHint("`lunarctl log --volume %s` shows the cause", m.name)
}

// Rebalance takes over this node's share of the volumes each time it returns to the cluster, until
// ctx ends.
func (mgr *Manager) Rebalance(ctx context.Context, m *lease.Membership) {
	if mgr.deps.RebalanceAfter == 0 {
		return
	}
	m.Elections.Balance(ctx, mgr.deps.RebalanceAfter, m.View, func(s elections.Assignment, from string) {
		name := mgr.deps.Volumes.NameOf(s.Volume)
		text := fmt.Sprintf("volume %s was moved from node %s to node %s to balance the coordinators", name, from, mgr.deps.Node)
		mgr.deps.Events.Record(ctx, records.Event{Kind: "volume.rebalance", Volume: name, Epoch: s.Epoch, Text: text})
	})
}

// CoordinateHere moves v to this node if another one coordinates it. An eject needs that to unmount
// cleanly: a remote coordinator whose assignment is deleted shuts the file system down without
// flushing its log.
func (mgr *Manager) CoordinateHere(ctx context.Context, v *volumes.Volume) error {
	c := mgr.deps.Membership.LastView(ctx).Assignments[v.ID].Coordinator
	if c == nil || c.Node == mgr.deps.Node {
		return nil
	}
	if err := mgr.CheckCanCoordinate(ctx, v); err != nil {
		return err
	}
	if _, err := mgr.MoveVolume(ctx, v.Name(), mgr.deps.Node); err != nil {
		return fmt.Errorf("this operation requires this node to coordinate the volume: %w", err)
	}
	return nil
}
