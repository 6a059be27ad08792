package export

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"
)

// minServingNodes is the number of serving nodes below which other nodes stand in for the nodes of a subset.
const minServingNodes = 2

// subsetOf returns count of the members, sorted. It prefers the members in kept, so that a node that joins changes
// nothing, and a node that leaves is replaced without a change of the other nodes.
func subsetOf(target string, members, kept []string, count int) []string {
	chosen := without(members, without(members, kept))
	if len(chosen) != count {
		chosen = append(rankNodes(target, chosen), rankNodes(target, without(members, kept))...)
		chosen = chosen[:min(count, len(chosen))]
	}
	slices.Sort(chosen)
	return chosen
}

// withStandIns adds serving nodes to a subset of which too few nodes serve. The loss of a single node does not
// count while two others serve, since hosts keep every path that they have been offered.
func withStandIns(target string, subset, serving []string) []string {
	spare := without(serving, subset)
	missing := min(minServingNodes, len(subset)) - (len(serving) - len(spare))
	if missing <= 0 {
		return subset
	}
	return slices.Concat(subset, rankNodes(target, spare)[:min(missing, len(spare))])
}

// rankNodes orders nodes by rendezvous hashing: every node computes the same order, and targets are spread evenly.
func rankNodes(target string, nodes []string) []string {
	weights := make(map[string]uint64, len(nodes))
	for _, node := range nodes {
		sum := sha256.Sum256([]byte(node + " " + target))
		weights[node] = binary.BigEndian.Uint64(sum[:])
	}
	return slices.SortedFunc(slices.Values(nodes), func(a, b string) int { return cmp.Compare(weights[a], weights[b]) })
}

func without(nodes, excluded []string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return slices.Contains(excluded, node) })
}
