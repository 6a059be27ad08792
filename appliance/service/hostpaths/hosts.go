package hostpaths

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

const (
	maxHostProblems = 16 // further hosts share one problem
	maxNamedPaths   = 4  // in a problem's text
)

// endOfTime ends the period of a live session.
var endOfTime = time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)

// hostTarget is a host's use of one target.
type hostTarget struct{ initiator, target string }

// nodeSession is a session on one node.
type nodeSession struct {
	node string
	sessionKey
}

// survivingPeriods returns when each host has used the paths on which it has a session now.
func survivingPeriods(live []api.Session, records map[string][]sessionRecord) map[hostTarget][]period {
	earlier := map[nodeSession][]period{}
	for node, all := range records {
		for i := range all {
			earlier[nodeSession{node, all[i].sessionKey}] = all[i].Periods
		}
	}
	out := map[hostTarget][]period{}
	for i := range live {
		s := &live[i]
		use := hostTarget{s.Initiator, s.Target}
		out[use] = append(out[use], period{s.Since, endOfTime})
		out[use] = append(out[use], earlier[nodeSession{s.Node, keyOf(s)}]...)
	}
	return out
}

// buildHosts joins the live sessions of all nodes with each node's records. See the package's comment for the rule.
func buildHosts(live []api.Session, records map[string][]sessionRecord) []api.Host {
	hosts := map[string]*api.Host{}
	for i := range live {
		s := &live[i]
		if s.Target == "" {
			continue
		}
		h := hosts[s.Initiator]
		if h == nil {
			h = &api.Host{Initiator: s.Initiator}
			hosts[s.Initiator] = h
		}
		h.Alias = cmp.Or(h.Alias, s.Alias)
		h.Sessions++
		if !slices.Contains(h.Nodes, s.Node) {
			h.Nodes = append(h.Nodes, s.Node)
		}
		pathOf(h, s.Node, keyOf(s)).Sessions++
	}
	surviving := survivingPeriods(live, records)
	for node, all := range records {
		for i := range all {
			r := &all[i]
			others := surviving[hostTarget{r.Initiator, r.Target}]
			concurrent := func(p period) bool { return slices.ContainsFunc(others, p.overlaps) }
			if !r.Lost || !slices.ContainsFunc(r.Periods, concurrent) {
				continue
			}
			p := pathOf(hosts[r.Initiator], node, r.sessionKey)
			p.LostTargets = append(p.LostTargets, r.Target)
			if p.LostSince.IsZero() || r.Ended.Before(p.LostSince) {
				p.LostSince = r.Ended.UTC()
			}
		}
	}
	return sortedHosts(hosts)
}

// pathOf returns the host's path of a session, and adds the path if it is new.
func pathOf(h *api.Host, node string, k sessionKey) *api.HostPath {
	for i := range h.Paths {
		if p := &h.Paths[i]; p.Node == node && p.Portal == k.Portal && p.Address == k.Address {
			return p
		}
	}
	h.Paths = append(h.Paths, api.HostPath{Node: node, Portal: k.Portal, Address: k.Address})
	return &h.Paths[len(h.Paths)-1]
}

func sortedHosts(hosts map[string]*api.Host) []api.Host {
	out := make([]api.Host, 0, len(hosts))
	for _, name := range slices.Sorted(maps.Keys(hosts)) {
		h := hosts[name]
		slices.Sort(h.Nodes)
		slices.SortFunc(h.Paths, func(a, b api.HostPath) int {
			return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Portal, b.Portal), cmp.Compare(a.Address, b.Address))
		})
		for i := range h.Paths {
			slices.Sort(h.Paths[i].LostTargets)
		}
		out = append(out, *h)
	}
	return out
}

// problemsOf returns a problem for each host that has lost paths.
func problemsOf(hosts []api.Host) (problems []api.Problem) {
	more := 0
	for i := range hosts {
		h := &hosts[i]
		switch lost := h.LostPaths(); {
		case len(lost) == 0:
		case len(problems) == maxHostProblems:
			more++
		default:
			problems = append(problems, problemkind.HostPaths.Newf(problemkind.Subject{Name: h.Initiator},
				"host %s has lost %d of its %d paths: %s", h.Initiator, len(lost), len(h.Paths), describePaths(lost)))
		}
	}
	if more > 0 {
		problems = append(problems, problemkind.MoreHostPaths.Newf(problemkind.Subject{},
			"%d hosts have lost paths, and only the first %d are listed", more+maxHostProblems, maxHostProblems))
	}
	return problems
}

func describePaths(paths []api.HostPath) string {
	var parts []string
	for _, p := range paths[:min(len(paths), maxNamedPaths)] {
		parts = append(parts, fmt.Sprintf("from %s to node %s at %s", p.Address, p.Node, p.Portal))
	}
	if more := len(paths) - maxNamedPaths; more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(parts, ", ")
}
