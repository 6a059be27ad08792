package named

import (
	"context"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
)

// usesCall reports whether a node has the named destination open.
var usesCall = peers.Route[string, bool]{Path: "/node/v1/named-destination-uses", Timeout: 10 * time.Second}

// useCounter counts this node's open connections to each destination.
type useCounter struct {
	mu   sync.Mutex
	open map[string]int
}

func (u *useCounter) begin(name string) (done func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.open == nil {
		u.open = map[string]int{}
	}
	u.open[name]++
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.open[name]--
		if u.open[name] == 0 {
			delete(u.open, name)
		}
	}
}

func (u *useCounter) inUse(name string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.open[name] > 0
}

func schedulesUsing(name string, schedules []records.Schedule) (names []string) {
	for i := range schedules {
		if schedules[i].To == api.DestinationPrefix+name {
			names = append(names, schedules[i].Name)
		}
	}
	return names
}

// checkUnused refuses a destination that a schedule names or a node has open. A use that begins after the check keeps
// its connection until it ends.
func (s *Service) checkUnused(ctx context.Context, name string, schedules []records.Schedule) error {
	if users := schedulesUsing(name, schedules); len(users) > 0 {
		return api.Errorf(api.Refused, "destination %s is in use by schedule %s", name, strings.Join(users, ", ")).
			WithHint("delete the schedule, or give it another destination")
	}
	var nodes []string
	for _, r := range usesCall.OnAll(ctx, s.Peers, name) {
		if r.Err != nil {
			return r.Err
		}
		if r.Value {
			nodes = append(nodes, r.Peer.Name)
		}
	}
	if len(nodes) > 0 {
		return api.Errorf(api.Busy, "destination %s is in use on node %s", name, strings.Join(nodes, ", ")).
			WithHint("wait for the backup, restore or verification: lunarctl job list")
	}
	return nil
}
