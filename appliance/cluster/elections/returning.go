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
	return slices.ContainsFunc(r.c.seen.absentSince(l.revision, v), r.callbacks.Hears)
}

// absentSince lists the nodes that have not been present since a revision, as far as v shows. It omits the nodes that
// have left in order. A node that has failed after that revision needs a failover at once.
func (s *renewalTracker) absentSince(revision int64, v *View) (nodes []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, last := range s.nodes {
		_, present := v.Nodes[node]
		// A renewal that is newer than v belongs to a session that the next view will show.
		failedLater := revision < last.revision && last.revision <= v.Revision
		if !present && !last.left && !failedLater {
			nodes = append(nodes, node)
		}
	}
	return nodes
}
