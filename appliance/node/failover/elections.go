package failover

import (
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
)

// ElectionCallbacks returns the callbacks that pass election results to the volumes' participants.
func (mgr *Manager) ElectionCallbacks(m *lease.Membership) elections.Callbacks {
	return elections.Callbacks{
		Won: func(t *elections.Term) {
			if pt := mgr.participantByID(t.Volume); pt != nil {
				pt.elected(t)
				return
			}
			mgr.ends.release(t) // the volume has gone offline
		},
		Leave: func(t *elections.Term, next, reason string) {
			// PublishPath decides about a lost path, since the other nodes may be about to lose theirs.
			if pt := mgr.participantByID(t.Volume); pt != nil && reason != elections.LeaveNoPath {
				pt.requestHandOver(t, next, reason)
			}
		},
		Stay: func(t *elections.Term) {
			if pt := mgr.participantByID(t.Volume); pt != nil {
				pt.withdrawHandOver(t)
			}
		},
		Over: func(t *elections.Term, reason string) {
			if pt := mgr.participantByID(t.Volume); pt != nil {
				pt.stopTerm(t, reason)
			}
		},
		Changed: func(v *elections.View) { mgr.viewChanged(m, v) },
		Hears:   mgr.deps.Membership.HearsDaemon,
	}
}

func (mgr *Manager) viewChanged(m *lease.Membership, v *elections.View) {
	m.SetView(v)
	for id, seen := range v.Assignments {
		if pt := mgr.participantByID(id); pt != nil {
			mgr.noteSharing(pt.v, v)
			mgr.viewMu.Lock()
			pt.observe(seen)
			mgr.viewMu.Unlock()
			pt.expelAbsent(v)
			pt.acknowledgeDetached(v)
		}
	}
	mgr.publishDetached()
	mgr.applyHolds(m, v)
	mgr.deps.Exports.UpdatePeerPortals()
	mgr.deps.Exports.UpdateAccessStates()
}

// noteSharing remembers that another node has v, as one with a fence agent can while this one has no method.
func (mgr *Manager) noteSharing(v *volumes.Volume, view *elections.View) {
	for name, p := range view.Nodes {
		if _, takesPart := p.Paths[v.ID]; takesPart && name != mgr.deps.Node {
			v.Shared.Store(true)
		}
	}
}

// reportPathLost tells the cluster that this node cannot coordinate v. PublishPath reports when it
// can again.
func (mgr *Manager) reportPathLost(v *volumes.Volume) {
	if att, release := v.Borrow(); att != nil {
		att.IO.Reprobe()
		release()
	}
	v.PathLost.Store(true)
	if m := mgr.deps.Membership.Current(); m != nil && m.Session != nil {
		m.Session.SetCopy(v.ID, nil)
		m.Session.SetPath(v.ID, false)
	}
}

// PublishPath tells the cluster whether this node reaches the volume's LUN, and hands the volume over if it
// has lost the LUN for long enough. It does not wait for the disk.
func (mgr *Manager) PublishPath(v *volumes.Volume, att *volumes.Attachment) {
	lost := !att.Reaches()
	v.PathLost.Store(lost)
	pt := mgr.Participant(v)
	if m := mgr.deps.Membership.Current(); m != nil && m.Session != nil && pt != nil && !pt.leaving.Load() {
		m.Session.SetPath(v.ID, !lost)
		m.Session.SetCopy(v.ID, att.CopyStatus())
		if lost && att.MustHandOver() {
			pt.handOverForLostPath()
		}
	}
}
