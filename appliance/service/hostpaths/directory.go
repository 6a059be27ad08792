package hostpaths

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// directoryTimeout keeps the paths visible while the database is unavailable.
const directoryTimeout = 2 * time.Second

// directory returns the defined hosts and groups. Without the database, it returns the last result as stale.
func (s *Service) directory(ctx context.Context) (d *records.HostDirectory, stale bool) {
	ctx, cancel := context.WithTimeout(ctx, directoryTimeout)
	defer cancel()
	d, err := s.d.Directory(ctx)
	if err != nil {
		return cmp.Or(s.lastDirectory.Load(), &records.HostDirectory{}), true
	}
	s.lastDirectory.Store(d)
	return d, false
}

// Names returns the names of the defined hosts by their initiators, which are in lower case.
func (s *Service) Names(ctx context.Context) map[string]string {
	d, _ := s.directory(ctx)
	names := map[string]string{}
	for _, e := range d.All(records.KindHost) {
		for _, initiator := range e.Members {
			names[initiator] = e.Name
		}
	}
	return names
}

// joinHosts returns the defined hosts with the paths of their initiators, followed by the other live initiators.
func joinHosts(d *records.HostDirectory, live []api.Host, targets []api.Target) []api.Host {
	out := []api.Host{}
	position := map[string]int{}
	for i, e := range d.All(records.KindHost) {
		h := api.Host{Name: e.Name, Initiators: e.Members, Target: e.Target, CHAP: chapUsers(e.CHAP),
			Nodes: []string{}, Paths: []api.HostPath{}}
		if group := d.Containing(records.KindGroup, e.Name); group != nil {
			h.Group = group.Name
		}
		for _, initiator := range e.Members {
			h.Initiator = cmp.Or(h.Initiator, initiator)
			position[initiator] = i
		}
		out = append(out, h)
	}
	for i := range live {
		l := &live[i]
		at, defined := position[strings.ToLower(l.Initiator)]
		if !defined {
			l.Initiators = []string{l.Initiator}
			out = append(out, *l)
			continue
		}
		h := &out[at]
		h.Alias = cmp.Or(h.Alias, l.Alias)
		h.Sessions += l.Sessions
		h.Nodes = slices.Compact(slices.Sorted(slices.Values(append(h.Nodes, l.Nodes...))))
		h.Paths = append(h.Paths, l.Paths...)
	}
	for i := range out {
		out[i].Disks = disksOf(targets, out[i].Target)
	}
	return out
}

func describeGroups(d *records.HostDirectory, targets []api.Target) []api.HostGroup {
	out := []api.HostGroup{}
	for _, e := range d.All(records.KindGroup) {
		out = append(out, api.HostGroup{
			Name: e.Name, Hosts: e.Members, Target: e.Target, CHAP: chapUsers(e.CHAP), Disks: disksOf(targets, e.Target),
		})
	}
	return out
}

func chapUsers(c *records.CHAP) *api.CHAP {
	if c == nil {
		return nil
	}
	return &api.CHAP{User: c.User, MutualUser: c.MutualUser}
}

// findTarget searches targets, which are ordered by name. It returns nil for an unknown name.
func findTarget(targets []api.Target, name string) *api.Target {
	i, found := slices.BinarySearchFunc(targets, name, func(t api.Target, n string) int { return cmp.Compare(t.Name, n) })
	if !found {
		return nil
	}
	return &targets[i]
}

func disksOf(targets []api.Target, name string) (disks []api.HostDisk) {
	if t := findTarget(targets, name); t != nil {
		for _, l := range t.LUNs {
			disks = append(disks, api.HostDisk{LUN: l, Target: name, CHAPUser: cmp.Or(t.CHAP, &api.CHAP{}).User})
		}
	}
	return disks
}
