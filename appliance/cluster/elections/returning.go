package elections

import (
	"slices"
	"time"
)

// returnWait is how long a new session postpones its campaigns for other nodes that are about to return.
//
// After a loss of quorum, the nodes get their new sessions one after the other. Without the wait, the first node would
// win every volume, fence the others, and mount all volumes alone. Rebalancing would then pause most volumes again.
const returnWait = 2 * time.Second

// awaitsReturn reports whether this node's session l should postpone its campaigns at the Boottime now.
func (r *electionLoop) awaitsReturn(v *View, l *incarnationState, now time.Duration) bool {
	if r.callbacks.Hears == nil || now >= l.began+returnWait {
		return false
	}
	for _, a := range v.Assignments {
		// A handover must not wait. And a node that waited longer than the others would lose its share to them.
		if a.Next == r.c.db.kv.Node || a.Term > l.revision {
			return false
		}
	}
	if r.c.seen.last(r.c.db.kv.Node).revision == 0 { // the renewals have not been read yet
		return true
	}
	absent, failedLater := r.c.seen.absentSince(l.revision, v, int64(now))
	return !failedLater && slices.ContainsFunc(absent, r.callbacks.Hears)
}

// absentSince lists the nodes that have had no valid session since a revision, as far as v shows, except the nodes that
// have left in order. It also reports whether a node has failed after that revision, which needs a failover at once.
func (s *renewalTracker) absentSince(revision int64, v *View, now int64) (nodes []string, failedLater bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, last := range s.nodes {
		_, present := v.Nodes[node]
		switch {
		case last.left, present && now < last.until():
		case revision < last.revision && last.revision <= v.Revision:
			failedLater = true
		default: // a renewal that is newer than v belongs to a session that the next view will show
			nodes = append(nodes, node)
		}
	}
	return nodes, failedLater
}
