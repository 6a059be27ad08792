package elections

import (
	"cmp"
	"hash/fnv"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
)

// The best candidate campaigns at once and each following one a little later, so that a failure of
// the best costs only that delay.
const (
	stagger    = 100 * time.Millisecond
	maxStagger = 300 * time.Millisecond
	// A named successor gets this extra lead; without it a busy one would lose every move.
	headStart = 700 * time.Millisecond
)

// View is an immutable snapshot of sessions, coordinators and holds at one revision.
type View struct {
	Revision int64
	Nodes    map[string]Presence // nodes with a session
	// By volume ID: the volumes that ever had a coordinator or that a node knows.
	Assignments map[string]Assignment

	Holds map[string]map[string]VolumeHold // by volume ID and reason

	Drains map[string]DrainRecord // by node, with or without a session

	Mirrors map[string]records.Mirror // by volume ID
}

// Eligible reports whether the node has a session, and a path to the volume's LUN or a usable copy of its mirror.
func (v *View) Eligible(node, volume string) bool { return v.whyNotEligible(node, volume) == "" }

// Rank returns the nodes that can coordinate a volume, best first. Draining and then stopping nodes
// come last. Among the others the named successor comes first, then the nodes that coordinate the
// fewest volumes. A hash of volume and node breaks ties.
func (v *View) Rank(volume string) []string { return v.rank(volume, nil) }

func (v *View) rank(volume string, more map[string]int) []string {
	var out []string
	for node := range v.Nodes {
		if v.Eligible(node, volume) {
			out = append(out, node)
		}
	}
	next := v.Assignments[volume].Next
	slices.SortFunc(out, func(a, b string) int {
		return cmp.Or(
			cmp.Compare(v.priority(a, next), v.priority(b, next)),
			cmp.Compare(v.Nodes[a].Coordinates+more[a], v.Nodes[b].Coordinates+more[b]),
			cmp.Compare(tieBreaker(volume, a), tieBreaker(volume, b)),
			cmp.Compare(a, b))
	})
	return out
}

func (v *View) priority(node, next string) int {
	switch {
	case v.Nodes[node].Stopping:
		return 3 // only if nobody else is left
	case v.Nodes[node].Draining:
		return 2
	case node == next:
		return 0
	}
	return 1
}

func tieBreaker(volume, node string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(volume + "/" + node))
	return h.Sum64()
}

// campaignDelay returns how long the candidate of a rank waits after a volume becomes vacant.
func campaignDelay(rank int) time.Duration { return min(time.Duration(rank)*stagger, maxStagger) }

// The reasons for which a coordinator is asked to hand over.
const (
	LeaveByOrder  = "on request"
	LeaveNoPath   = "its node lost the path to the LUN"
	LeaveDraining = "its node is draining"
	LeaveNoCopy   = "its copy of the mirror has failed"
)

// mustHandOver reports whether node, the volume's coordinator, has to hand it over, to which node
// and why. Without a better candidate it keeps the volume.
func (v *View) mustHandOver(node string, s Assignment) (next, reason string, ok bool) {
	best := ""
	for _, other := range v.Rank(s.Volume) {
		if other != node {
			best = other
			break
		}
	}
	if o := s.Order; o != nil && o.Epoch == s.Coordinator.Epoch && o.To != node {
		if o.To != "" && v.Eligible(o.To, s.Volume) {
			return o.To, LeaveByOrder, true
		}
		if o.To == "" && best != "" && !v.Nodes[best].Draining {
			return best, LeaveByOrder, true
		}
	}
	if best == "" {
		return "", "", false
	}
	m, mirrored := v.Mirrors[s.Volume]
	if mirrored && !m.IsCurrent(node) && (m.Copy(node) == nil || v.Nodes[node].Copies[s.Volume].HandOver) {
		return best, LeaveNoCopy, true
	}
	if _, known := v.Nodes[node].Paths[s.Volume]; known && !mirrored && !v.Eligible(node, s.Volume) {
		return best, LeaveNoPath, true
	}
	if v.Nodes[node].Draining && !v.Nodes[best].Draining {
		return best, LeaveDraining, true
	}
	return "", "", false
}

// campaignPlanner decides when a node campaigns, from views and the time alone.
type campaignPlanner struct {
	node    string
	vacant  map[string]time.Duration // since when, by volume
	backoff map[string]campaignBackoff
}

// campaignBackoff delays a node's next campaign after a failure, so that other nodes get a turn.
type campaignBackoff struct {
	until, step time.Duration
}

// The backoff doubles with each failure and is reset when a term opens.
const (
	minBackoff = time.Second
	maxBackoff = 30 * time.Second
)

func newCampaignPlanner(node string) *campaignPlanner {
	return &campaignPlanner{node: node, vacant: map[string]time.Duration{}, backoff: map[string]campaignBackoff{}}
}

// failed backs off after a failed campaign, or a term that did not open or end cleanly.
func (e *campaignPlanner) failed(volume string, now time.Duration) {
	h := e.backoff[volume]
	h.step = min(max(2*h.step, minBackoff), maxBackoff)
	h.until = now + h.step
	e.backoff[volume] = h
}

// pause delays the next campaign for a volume until a newer view is likely to have arrived.
func (e *campaignPlanner) pause(volume string, now time.Duration) {
	h := e.backoff[volume]
	h.until = max(h.until, now+campaignPause)
	e.backoff[volume] = h
}

func (e *campaignPlanner) opened(volume string) { delete(e.backoff, volume) }

// plan returns the volumes to campaign for now, and the time of the next call (0: at the next
// view). Volumes that become vacant together are spread over all candidates.
func (e *campaignPlanner) plan(v *View, now time.Duration, busy func(volume string) bool) (campaign []string, again time.Duration) {
	more := map[string]int{}
	for _, volume := range e.vacancies(v, now) {
		ranked := v.rank(volume, more)
		if len(ranked) == 0 {
			continue
		}
		more[ranked[0]]++
		i := slices.Index(ranked, e.node)
		if i < 0 || busy(volume) {
			continue
		}
		wait := campaignDelay(i)
		if i > 0 && ranked[0] == v.Assignments[volume].Next {
			wait += headStart
		}
		at := max(e.vacant[volume]+wait, e.backoff[volume].until)
		if at <= now {
			campaign = append(campaign, volume)
		} else if again == 0 || at < again {
			again = at
		}
	}
	return campaign, again
}

// vacancies returns the sorted volumes without a coordinator, and records since when each is
// vacant.
func (e *campaignPlanner) vacancies(v *View, now time.Duration) []string {
	var out []string
	for volume, assigned := range v.Assignments {
		if assigned.Coordinator != nil {
			delete(e.vacant, volume)
			continue
		}
		if _, known := e.vacant[volume]; !known {
			e.vacant[volume] = now
		}
		out = append(out, volume)
	}
	for volume := range e.vacant {
		if _, known := v.Assignments[volume]; !known {
			delete(e.vacant, volume)
		}
	}
	slices.Sort(out)
	return out
}
