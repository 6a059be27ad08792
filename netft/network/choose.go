package network

import (
	"cmp"
	"slices"
)

// Path connects two nodes over one network, with the interface of each.
type Path struct {
	Network       string
	Local, Remote Member
	// Metric is the sum of the metrics of both ends, which is twice the network's.
	Metric uint64
}

// PathChoice is the path selected for two nodes.
type PathChoice struct {
	// Cluster carries cluster and volume traffic: the path with the lowest metric.
	Cluster Path
}

// Paths returns the paths between two nodes over networks enabled for the cluster, lowest metric
// first, whether they work or not. It returns none if local equals peer.
func Paths(networks []Network, local, peer uint16) []Path {
	var out []Path
	for _, n := range networks {
		a, hasA := n.Member(local)
		b, hasB := n.Member(peer)
		if local == peer || !hasA || !hasB || !n.Role.Enabled() {
			continue
		}
		out = append(out, Path{Network: n.Name, Local: a, Remote: b, Metric: 2 * uint64(n.Metric)})
	}
	byRank := make(map[string]Network, len(networks))
	for _, n := range networks {
		byRank[n.Name] = n
	}
	slices.SortFunc(out, func(a, b Path) int {
		return cmp.Or(cmp.Compare(a.Metric, b.Metric), compareRank(byRank[a.Network], byRank[b.Network]))
	})
	return out
}

// Choose picks the best network for two nodes among those for which passes returns true. If there
// is none it returns false, and the caller leaves its route unchanged.
func Choose(networks []Network, local, peer uint16, passes func(network string) bool) (PathChoice, bool) {
	paths := slices.DeleteFunc(Paths(networks, local, peer), func(p Path) bool { return !passes(p.Network) })
	if len(paths) == 0 {
		return PathChoice{}, false
	}
	return PathChoice{Cluster: paths[0]}, true
}

// compareRank orders networks of one metric: set by hand before automatic, then the faster, then by
// name.
func compareRank(a, b Network) int {
	return cmp.Or(compareBool(b.Manual, a.Manual), cmp.Compare(b.Speed, a.Speed), compareNames(a.Name, b.Name))
}

func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}
