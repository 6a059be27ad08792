package replica

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/roles"
)

// A stale site serves its unbroken sessions until the new primary names their hosts. A list that lacks some hosts
// cuts off only those that it names: a slow node at one site must not stop all hosts of the other. The rest are
// protected as in a partition, by the ranking of the paths, until a later answer names them.
const (
	maxHostBytes = 128 << 10 // of the names in one answer; half of a message
	gatherLimit  = roles.AskLimit / 4
)

// nameHosts adds to the answers for these replicas which hosts use them, on any node of this site.
func (svc *Service) nameHosts(ctx context.Context, replicas []*records.Replica, answers siteRoleAnswers) {
	if len(replicas) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, gatherLimit)
	defer cancel()
	sessions, room := svc.deps.Sessions.OnPresentNodes(ctx).Sessions, maxHostBytes
	for _, r := range replicas {
		rule, answer := siteRule(r, api.ReplicaServing), answers[r.ID]
		answer.Hosts, room = fitNames(svc.deps.Exports.HostsOf(&rule, sessions), room)
		answers[r.ID] = answer
	}
}

// fitNames returns the first names that have room in that many bytes of a message, and the room that is left.
func fitNames(names []string, room int) (fitting []string, left int) {
	for i, name := range names {
		encoded, err := json.Marshal(name)
		if err != nil || len(encoded) >= room {
			return names[:i], room
		}
		room -= len(encoded) + len(",")
	}
	return names, room
}

// noteDeparted remembers which of this node's hosts the new primary has named. They stay cut off even if they log
// out there, since they may have written there. It needs mu.
func (g *hostGuard) noteDeparted(guarded *guardedReplica, named []string) {
	if len(named) == 0 {
		return
	}
	var departed []string
	sessions := g.svc.deps.Sessions.Local()
	for i := range sessions {
		name := strings.ToLower(sessions[i].Initiator)
		if slices.Contains(named, name) || slices.Contains(guarded.departed, name) {
			departed = append(departed, name)
		}
	}
	slices.Sort(departed)
	guarded.departed = slices.Compact(departed)
}
