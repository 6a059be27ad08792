package volumes

import (
	"time"

	"lunar/appliance/cluster/elections"
)

// absenceMemory is how long before a pause a node may have left and still be awaited at its end. It covers a node whose
// session ends before the probes show a fault that began at the same time.
const absenceMemory = 30 * time.Second

// absentees remembers the other nodes that had a volume online when their sessions ended. Such a node cannot publish
// that its kernel still has writes, so it counts as one without a path.
type absentees struct {
	lastSeen map[string]time.Duration // of the nodes that have or had the volume online
}

// update takes in a view, and reports whether a node is missing from it. Nobody is forgotten during a pause.
func (a *absentees) update(now time.Duration, view *elections.View, self, volumeID string, paused bool) (missing bool) {
	if a.lastSeen == nil {
		a.lastSeen = map[string]time.Duration{}
	}
	for name, node := range view.Nodes {
		if _, takesPart := node.Paths[volumeID]; takesPart && name != self {
			a.lastSeen[name] = now
		} else {
			delete(a.lastSeen, name)
		}
	}
	for name, seen := range a.lastSeen {
		switch _, present := view.Nodes[name]; {
		case present:
		case paused || now-seen < absenceMemory:
			missing = true
		default:
			delete(a.lastSeen, name)
		}
	}
	return missing
}
