package lease

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/cluster/members"
	"lunar/internal/clock"
	"lunar/internal/release"
)

// oldNodePoll is the interval at which keepOldNodesOut looks at the cached members and sessions.
const oldNodePoll = time.Second

// OldNodes returns the other members that run a release that is too old, or did when they last ran.
func (m *Membership) OldNodes() (names []string) {
	for _, member := range m.Members() {
		if member.Name != m.mgr.deps.Node && release.TooOld(m.FeaturesOf(&member)) {
			names = append(names, member.Name)
		}
	}
	return names
}

// RefuseOldNode returns an error if a node's session is from a release that is too old.
func (mgr *Manager) RefuseOldNode(node string) error {
	if m := mgr.Current(); m != nil {
		if session, present := m.View().Nodes[node]; present && release.TooOld(session.Features) {
			return fmt.Errorf("%w: node %s %s", members.ErrTooOld, node, release.TooOldText)
		}
	}
	return nil
}

// keepOldNodesOut ends the lockout once no member is too old. If a member was downgraded too far, it begins a lockout
// and ends that member's session. It runs until ctx ends.
func (m *Membership) keepOldNodesOut(ctx context.Context) {
	for unsettled := true; clock.Sleep(ctx, oldNodePoll) == nil; {
		old := m.OldNodes()
		if !unsettled && len(old) == 0 {
			continue
		}
		locked, err := m.mgr.deps.DB.LockOutOldNodes(ctx)
		unsettled = locked || err != nil
		for _, name := range old {
			if locked && err == nil {
				err = m.endOldSession(ctx, name)
			}
		}
		if err != nil {
			m.mgr.deps.Log.Debug("the lockout of old nodes is not up to date", "error", err)
		}
	}
}

// endOldSession first records the session's features. Otherwise the member would count with those from before its
// downgrade, and the lockout would end.
func (m *Membership) endOldSession(ctx context.Context, node string) error {
	session, present := m.View().Nodes[node]
	if !present || !release.TooOld(session.Features) {
		return nil
	}
	if err := m.mgr.deps.DB.SetFeatures(ctx, node, session.Features); err != nil {
		return err
	}
	_, err := m.Elections.Suspect(ctx, node, session.Incarnation, "its release is too old")
	return err
}
