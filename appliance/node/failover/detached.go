package failover

import (
	"context"

	"lunar/appliance/cluster/elections"
	"lunar/datapath/protocol"
)

// A new coordinator changes no layout until each node has acknowledged its term, and fences a node that takes too long.
// A node on which the volume is offline never calls the coordinator, so it acknowledges through its session.

// publishDetached tells the coordinators of the volumes that are offline on this node that the node holds none of their
// layouts.
//
// The view is read before the participants. A volume that comes online after the check follows that view or a later
// one, so it gets no layout of an older epoch.
func (mgr *Manager) publishDetached() {
	m := mgr.deps.Membership.Current()
	if m == nil || !m.Shared || mgr.deps.Membership.CheckReady() != nil {
		return
	}
	view, epochs := m.View(), map[string]uint64{}
	for _, v := range mgr.deps.Volumes.All() {
		if epoch := view.Assignments[v.ID].Epoch; epoch != 0 && mgr.Participant(v) == nil {
			epochs[v.ID] = epoch
		}
	}
	m.Session.SetDetached(epochs)
}

// acknowledgeDetached acknowledges this node's term for each node that has published the volume as offline.
func (pt *Participant) acknowledgeDetached(view *elections.View) {
	c := pt.Coordinator(0)
	if c == nil {
		return
	}
	for name, present := range view.Nodes {
		if name != pt.mgr.deps.Node && present.Detached[pt.v.ID] >= c.Epoch() {
			// It fails only if the term has ended or the node is expelled. Nothing waits for the node then.
			_ = c.Acknowledge(context.Background(), protocol.NodeID(name), c.Epoch())
		}
	}
}
