package api

import (
	"maps"
	"slices"
)

// The features by which releases differ. A name, once released, keeps its meaning.
const (
	// FeaturePlaceholderSerials means that a disk whose serial number is a placeholder, such as
	// (null), is known by its file system.
	FeaturePlaceholderSerials = "placeholder-serials"
)

// abilities has the features of this build. Each text completes "the node cannot".
var abilities = map[string]string{
	FeaturePlaceholderSerials: "find a volume on a disk whose serial number is a placeholder",
}

// Features returns the features of this build, sorted.
func Features() []string { return slices.Sorted(maps.Keys(abilities)) }

// RequireFeature refuses a node that has only those features, unless wanted is among them.
func RequireFeature(node string, has []string, wanted string) error {
	if slices.Contains(has, wanted) {
		return nil
	}
	return Errorf(Refused, "node %s cannot %s: it lacks the feature %s", node, abilities[wanted], wanted).
		WithHint("upgrade it first")
}
